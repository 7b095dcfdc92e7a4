"""Ask a forge about a conversation's branches, for a few seconds at most.

A child process asks, because the runner has neither TLS nor threads.
"""

import asyncio
import json
from collections.abc import Mapping, Sequence
from typing import Final

from corral.core import logs
from corral.runner.forge import home_branches, push_texts
from corral.runner.forge.push_texts import Finding
from corral.runner.forge.routes import ForgeRoute
from corral.runner.forge.status import parse_status
from corral.runner.projects.git import CommandError, Git
from corral.runner.python_command import build_python_command
from corral.runner.sandbox.confinement import OUTSIDE

FORGE_TIMEOUT_S = 4.0
START_TIMEOUT_S: Final = 10.0  # for the child on a busy machine; below the bridge's wait for a stop
ENDED_MAX: Final = 1024

_Key = tuple[str, str, int]  # a repository, a branch and the number of its pushes

_log = logs.get("cowboy.runner")


class Lookups:
    """The questions to forges. It remembers the branches that need no further one."""

    def __init__(self, git: Git) -> None:
        self._git = git
        self._ended: dict[_Key, None] = {}

    def list_current(self, route: ForgeRoute) -> list[str]:
        """Return the conversation's latest pushed branches, except those known to have ended."""
        branches = push_texts.list_branches(home_branches.read_history(route, route["branch"]))
        latest = branches[: push_texts.BRANCHES_SHOWN_MAX]
        return [branch for branch in latest if _identify(route, branch) not in self._ended]

    async def ask(
        self, route: ForgeRoute, questions: Mapping[str, Sequence[str]], *, wants_checks: bool
    ) -> dict[str, Finding]:
        """`questions` has each branch, with the commits that the pushes in question replaced.

        A branch about which the server could not be asked has no finding.
        """
        if not questions:
            return {}
        keys = {branch: _identify(route, branch) for branch in questions}
        command = build_python_command(f"{__package__}.lookup_main")
        question = json.dumps([route, questions, wants_checks, FORGE_TIMEOUT_S]).encode()
        try:
            async with asyncio.timeout(START_TIMEOUT_S + FORGE_TIMEOUT_S):
                output = await self._git.read_output(command, {}, OUTSIDE, question)
            findings = {
                branch: Finding(parse_status(status), dropped)
                for branch, (status, dropped) in json.loads(output).items()
            }
        except (CommandError, OSError, TypeError, ValueError) as error:
            _log.warning("forge_not_asked", error=type(error).__name__)
            return {}
        for branch, finding in findings.items():
            self._note_end(keys[branch], finding)
        return findings

    def _note_end(self, key: _Key, finding: Finding) -> None:
        if finding.has_ended:
            self._ended[key] = None
        if len(self._ended) > ENDED_MAX:
            del self._ended[next(iter(self._ended))]


def _identify(route: ForgeRoute, branch: str) -> _Key:
    """A further push revives a branch, even if it repeats one that has failed."""
    commits = home_branches.read_commits(route, branch).ours
    return route["repository"], branch, len(commits)
