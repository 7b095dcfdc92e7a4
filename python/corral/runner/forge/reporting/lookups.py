"""Ask a forge about a conversation's branches, for a few seconds at most."""

from collections.abc import Sequence
from typing import Final

from corral.runner.forge.child_calls import ask_forge
from corral.runner.forge.child_messages import BranchQuery
from corral.runner.forge.records import home_branches
from corral.runner.forge.reporting import push_texts
from corral.runner.forge.routes import ForgeRoute
from corral.runner.forge.statuses.status import Status
from corral.runner.projects.repositories.git import Git

FORGE_TIMEOUT_S = 4.0
ENDED_MAX: Final = 1024
_CHILD: Final = f"{__package__}.lookup_main"

_Key = tuple[str, str, int]  # a repository, a branch and the number of its pushes


class Lookups:
    """Asks a forge for the current state of branches and their pull requests.

    It remembers which branches were merged or deleted, so that `list_current` can skip them.
    """

    def __init__(self, git: Git) -> None:
        self._git = git
        self._ended: dict[_Key, None] = {}

    def list_current(self, route: ForgeRoute) -> list[str]:
        """Return the conversation's latest pushed branches, except those known to have ended."""
        branches = push_texts.list_branches(home_branches.read_history(route, route["branch"]))
        latest = branches[: push_texts.BRANCHES_SHOWN_MAX]
        return [branch for branch in latest if _build_key(route, branch) not in self._ended]

    async def ask(
        self, route: ForgeRoute, branches: Sequence[str], *, wants_checks: bool
    ) -> dict[str, Status]:
        """Return each branch's status from the forge, with its checks only if `wants_checks`.

        A branch that could not be looked up in time is left out.
        """
        if not branches:
            return {}
        keys = {branch: _build_key(route, branch) for branch in branches}
        query = BranchQuery(route, branches, wants_checks, FORGE_TIMEOUT_S)
        statuses = await ask_forge(self._git, _CHILD, query, dict[str, Status]) or {}
        for branch, status in statuses.items():
            self._remember_if_ended(keys[branch], status)
        return statuses

    def _remember_if_ended(self, key: _Key, status: Status) -> None:
        """Remember a merged or deleted branch. The oldest is dropped if there are too many."""
        if status.has_ended:
            self._ended[key] = None
        if len(self._ended) > ENDED_MAX:
            del self._ended[next(iter(self._ended))]


def _build_key(route: ForgeRoute, branch: str) -> _Key:
    """Return the key under which a branch is remembered as ended.

    It includes the number of pushes, because a further push revives the branch, even if it repeats
    one that has failed.
    """
    commits = home_branches.read_own_commits(route, branch)
    return route["repository"], branch, len(commits)
