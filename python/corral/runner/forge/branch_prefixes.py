"""Give a conversation's branch its project's `branch_prefix`, unless a server may have it.

A branch that was pushed keeps its name, and with that its rights and its pull request. One whose
pushes were all refused is renamed, so that its work is not stranded.
"""

import os
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.crashpoints import crashpoint, register
from corral.runner.forge.conversations import locate_homes
from corral.runner.forge.records import home_branches, journal
from corral.runner.forge.records.journal import Step
from corral.runner.forge.routes import find_stem
from corral.runner.projects.lineage import Holding, Lineage
from corral.runner.projects.projects import Location, Projects
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.projects.repositories.pushed_branches import BRANCH_KEY, read_pushed_branch
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

RENAMED: Final = register("forge.branch.renamed", "a clone has its new branch, and no record")

_log = logs.get("cowboy.runner")


async def rename_branch(
    projects: Projects, channel: Channel, location: Location, holding: Holding, wanted: str
) -> Holding:
    """Return the clone's holding, with the `wanted` branch if it can have that. Raises `OSError`.

    The conversation's agent must not be running.
    """
    old = holding.branch
    clone = location.directory
    if channel.has_record(records.FOLLOW_UP) or old != find_stem(old):
        return holding
    if read_pushed_branch(clone, old) or _may_be_pushed(projects.agent, channel, old):
        return holding
    if os.path.lexists(clone):  # noqa: ASYNC240  the runner has no threads
        if not await _rename_in_clone(projects.git, clone, old, wanted):
            return holding
        crashpoint(RENAMED)
    elif not projects.has_token(location.project) and _has_worked(channel, location.project):
        return holding  # no journal has its pushes, and its clone is gone
    holding = replace(holding, branch=wanted)
    Lineage(channel, location.first_session).write_holding(location.project, holding)
    return holding


def _may_be_pushed(agent: str, channel: Channel, stem: str) -> bool:
    """Whether a proxy has sent a push to one of the stem's branches, without a known refusal."""
    channels = channel.directory.parent
    if not home_branches.has_attempts(locate_homes(agent, channels), stem):
        return False
    steps: Counter[Step] = Counter()
    for path in channels.glob(f"*.{records.FORGE_JOURNAL}"):
        entries, _ = journal.read_entries(path)
        steps.update(entry.step for entry in entries if find_stem(entry.branch) == stem)
    return not 0 < steps[Step.PUSHING] == steps[Step.PUSH_FAILED]


def _has_worked(channel: Channel, project: str) -> bool:
    was_here = channel.read_record(records.PROJECT).get("name") == project
    return was_here and channel.has_record(records.SESSION)


async def _rename_in_clone(git: Git, clone: Path, old: str, new: str) -> bool:
    """Return False if a remote has one of the stem's branches, or git fails. A repeat is safe."""
    try:
        tracking = (f"refs/remotes/**/{old}", f"refs/remotes/**/{old}-*")
        if await git.run_in(clone, "for-each-ref", *tracking):
            return False
        if await git.run_in(clone, "for-each-ref", f"refs/heads/{old}"):
            await git.run_in(clone, "branch", "--move", old, new)
        await git.run_in(clone, "config", "--replace-all", BRANCH_KEY, new)
    except CommandError:
        _log.warning("branch_not_renamed", path=str(clone))
        return False
    return True
