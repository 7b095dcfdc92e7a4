"""Merge one home's pull requests into their base, in any order, and check the results."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from corral.runner.checks.checker import Checker, Subject
from corral.runner.checks.order_rules import Candidate, Numbers
from corral.runner.checks.outcomes import CheckResult, CheckState
from corral.runner.checks.queue import Rank
from corral.runner.checks.repository import GitError

REMEMBERED_MAX: Final = 2000  # merges, and pairs

Pair = tuple[str, str]  # of commits


class OrderTrials:
    """The `order_rules.Trials` of a real repository. Methods raise `GitError`.

    It outlasts changes of the base and the heads, so that they repeat no merge, and stop no run
    whose tree is still wanted. `before_run` is awaited before it waits for a run.
    """

    def __init__(
        self, checker: Checker, project: str, home: str, before_run: Callable[[], Awaitable[None]]
    ) -> None:
        self.repository = checker.repositories.open(home, project)
        self.reason = ""  # of the last result
        self._checker = checker
        self._project = project
        self._home = home
        self._before_run = before_run
        self._base = ""
        self._heads: dict[int, str] = {}
        self._merges: dict[Pair, str | None] = {}
        self._conflicts: dict[Pair, bool] = {}
        self._run: asyncio.Task[CheckResult] | None = None
        self._run_tree = ""

    async def load(self, base: str, candidates: Sequence[Candidate]) -> list[Candidate]:
        """Use these commits from now on. Return those whose whole stack could be fetched."""
        if base != self._base or len(self._merges) + len(self._conflicts) > REMEMBERED_MAX:
            self.forget_merges()
        self._base = base
        self._heads = {one.number: one.head for one in candidates if one.head}
        try:
            await self.repository.fetch_commits(*self._heads.values())
        except GitError:  # such as after a forced push, which must not stop the others
            for number, head in list(self._heads.items()):
                try:
                    await self.repository.fetch_commits(head)
                except GitError:
                    del self._heads[number]
        await self._merge_pairs([(base, head) for head in self._heads.values()])
        return [one for one in candidates if {one.number, *one.ancestors} <= set(self._heads)]

    def forget_merges(self) -> None:
        self._merges.clear()
        self._conflicts.clear()

    async def list_conflicts(self, candidates: Sequence[Candidate]) -> list[tuple[int, int]]:
        """Return the pairs in which one conflicts with the base once the other is merged.

        Each candidate must merge into the base by itself.
        """
        pairs = {}
        for first, second in itertools.combinations(candidates, 2):
            if first.number not in second.ancestors:
                merged = await self._merge_all((*first.ancestors, first.number))
                pairs[first.number, second.number] = (merged or "", second.head)
        new = [pair for pair in pairs.values() if pair not in self._conflicts]
        self._conflicts.update(zip(new, await self.repository.find_conflicts(new), strict=True))
        return [numbers for numbers, pair in pairs.items() if self._conflicts[pair]]

    async def merge(self, numbers: Numbers) -> str | None:
        commit = await self._merge_all(numbers)
        return await self.repository.read_tree(commit) if commit else None

    async def check(self, numbers: Numbers) -> CheckState:
        commit = await self._merge_all(numbers)
        if commit is None:
            return CheckState.NOT_RUN
        subject = Subject(
            self._project, self._home, commit, await self.repository.read_tree(commit)
        )
        result = await self._checker.peek(subject) or await self._wait_for_run(subject)
        self.reason = result.reason
        return result.state

    async def has_failed(self, tree: str) -> bool:
        result = await self._checker.peek(Subject(self._project, self._home, "", tree))
        return result is not None and result.state is CheckState.FAILED

    def cancel_run(self) -> None:
        self._run_tree = ""
        if self._run and not self._run.cancelling():
            self._run.cancel()

    async def stop_run(self) -> None:
        """Cancel any run, and wait until its processes are gone."""
        self.cancel_run()
        if self._run:
            await asyncio.wait([self._run])
            self._run = None

    async def _wait_for_run(self, subject: Subject) -> CheckResult:
        if self._run_tree != subject.tree or (self._run and self._run.done()):
            await self.stop_run()
        await self._before_run()
        if self._run is None:
            await self.repository.fetch_commits(subject.commit)  # or an old merge could expire
            self._run = asyncio.create_task(self._checker.check(subject, Rank.ORDER))
            self._run_tree = subject.tree
        return await asyncio.shield(self._run)

    @property
    def is_running(self) -> bool:
        return self._run is not None

    async def _merge_all(self, numbers: Numbers) -> str | None:
        """Return the commit after the last merge, or None after a conflict."""
        commit = self._base
        for number in numbers:
            pair = (commit, self._heads[number])
            await self._merge_pairs([pair])
            merged = self._merges[pair]
            if merged is None:
                return None
            commit = merged
        return commit

    async def _merge_pairs(self, pairs: Sequence[Pair]) -> None:
        if new := [pair for pair in pairs if pair not in self._merges]:
            self._merges.update(zip(new, await self.repository.merge(new), strict=True))
