"""Ask the forge for the pull requests of issue tasks whose results the bridge lacks.

After a restore, the runner may have no record of a task either. But its branches' common prefix,
or stem, follows from its conversation's id.
"""

import asyncio
import json
from collections.abc import Sequence
from typing import Final

from corral.core import logs
from corral.core.wire.issue_pulls import PullQuery, PullReport
from corral.core.wire.issues import Result
from corral.runner.forge.records import journal
from corral.runner.forge.reporting import push_texts
from corral.runner.forge.reporting.lookups import START_TIMEOUT_S
from corral.runner.forge.setup.identity import identify_repository
from corral.runner.projects.lineage import read_lineage
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.protocol.plan import AcpPlan
from corral.runner.python_command import build_python_command
from corral.runner.sandbox.confinement import OUTSIDE
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

FORGE_TIMEOUT_S = 20.0
BRANCHES_MAX: Final = 4  # of each conversation

_log = logs.get("cowboy.runner")


async def find_pulls(
    plan: AcpPlan, git: Git, query: PullQuery, channels: Sequence[Channel]
) -> PullReport:
    """Return each conversation's pull request. The runner has no TLS, so a child asks."""
    unknown = PullReport([None] * len(channels))
    route = plan.forges.get(query.project)
    if route is None or identify_repository(route) != query.repository:
        return unknown
    branches = [_list_branches(channel, query.project) for channel in channels]
    command = build_python_command(f"{__package__}.pull_search_main")
    question = json.dumps([route, branches, FORGE_TIMEOUT_S]).encode()
    try:
        async with asyncio.timeout(START_TIMEOUT_S + FORGE_TIMEOUT_S):
            output = await git.read_output(command, {}, OUTSIDE, question)
        return PullReport([Result(**found) if found else None for found in json.loads(output)])
    except (CommandError, OSError, TypeError, ValueError) as error:
        _log.warning("forge_not_asked", error=type(error).__name__)
        return unknown


def _list_branches(channel: Channel, project: str) -> list[str]:
    """Return the branch of a conversation's clone, and then the latest that it has pushed."""
    own = read_lineage(channel).read_holding(project).branch
    entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL))
    return list(dict.fromkeys([own, *push_texts.list_branches(entries)]))[:BRANCHES_MAX]
