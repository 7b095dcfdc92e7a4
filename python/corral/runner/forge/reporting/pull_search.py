"""Ask the forge for the pull requests of issue tasks whose results the bridge lacks.

After a restore, the runner may have no record of a task either. But its branches' common prefix,
or stem, follows from its conversation's id.
"""

from collections.abc import Sequence
from typing import Final

from corral.core.wire.issue_pulls import PullQuery, PullReport
from corral.core.wire.issues import Result
from corral.runner.forge.child_calls import ask_forge
from corral.runner.forge.child_messages import PullSearch
from corral.runner.forge.records import journal
from corral.runner.forge.reporting import push_texts
from corral.runner.forge.setup.identity import find_route
from corral.runner.projects.lineage import read_lineage
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.names import apply_prefix
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

FORGE_TIMEOUT_S = 20.0
BRANCHES_MAX: Final = 4  # of each conversation
_CHILD: Final = f"{__package__}.pull_search_main"


async def find_pulls(
    plan: AcpPlan, git: Git, query: PullQuery, channels: Sequence[Channel]
) -> PullReport:
    """Return each conversation's pull request. The runner has no TLS, so a child asks."""
    unknown = PullReport([None] * len(channels))
    route = find_route(plan, query.project, query.repository)
    if route is None:
        return unknown
    branches = [_list_branches(plan, channel, query.project) for channel in channels]
    search = PullSearch(route, branches, FORGE_TIMEOUT_S)
    found = await ask_forge(git, _CHILD, search, list[Result | None])
    return unknown if found is None else PullReport(found)


def _list_branches(plan: AcpPlan, channel: Channel, project: str) -> list[str]:
    """Return the branch of a conversation's clone, and then the latest that it has pushed.

    Without a record, the clone's may have had the project's prefix or the default one.
    """
    own = read_lineage(channel).read_holding(project).branch
    entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL))
    prefixed = apply_prefix(own, plan.projects.get(project, {}))
    return list(dict.fromkeys([own, prefixed, *push_texts.list_branches(entries)]))[:BRANCHES_MAX]
