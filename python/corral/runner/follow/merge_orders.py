"""Group the followed pull requests by home and base, and keep each group's merge order.

A pull request that is alone on its base costs nothing, unless it has broken an earlier order.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from corral.core.ids import hex_id
from corral.core.wire.pulls import COMPARED_MAX, Place, Standing
from corral.runner.follow.records import PullRecord
from corral.runner.forge.statuses.status import ChecksResult, Status
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from corral.runner.checks.checker import Checker
    from corral.runner.checks.order_watch import OrderWatch

_GREEN: Final = (ChecksResult.PASSED, ChecksResult.NONE)


class Group(NamedTuple):
    """Whose pull requests are compared. A stack belongs to the base of its first one."""

    project: str
    home: str
    base: str


class Member(NamedTuple):
    """An open pull request of a group."""

    record: PullRecord
    status: Status
    polled_base: str  # the commit of the group's base, if its last poll has read that
    ancestors: tuple[int, ...]  # on which it is stacked, with its parent last


class MergeOrders:
    """The merge orders of one source's pull requests. `directory` is for their culprits.

    Each of the `listeners` gets the ids of the pull requests whose place has changed.
    """

    def __init__(
        self,
        directory: Path,
        list_records: Callable[[], Iterable[PullRecord]],
        checker: Checker,
    ) -> None:
        self.listeners: list[Callable[[list[str]], None]] = []
        self._directory = directory
        self._list_records = list_records
        self._checker = checker
        self._watches: dict[Group, tuple[OrderWatch, asyncio.Task[None]]] = {}
        self._tasks: set[asyncio.Task[None]] = set()  # also those that are being cancelled
        self._places: dict[str, Place] = {}
        self._has_changed = asyncio.Event()

    def note_change(self) -> None:
        """Note that a record has changed."""
        self._has_changed.set()

    async def keep_current(self) -> None:
        """Pass each change of the records on to the groups, until cancelled."""
        try:
            while True:
                self._has_changed.clear()
                self.find_places()
                await self._has_changed.wait()
        finally:
            for group in list(self._watches):
                self._stop(group)
            if self._tasks:
                await asyncio.wait(self._tasks)

    def find_places(self) -> Mapping[str, Place]:
        """Return the place of each pull request that has one, by its id, as of the records now."""
        groups = group_records(self._list_records())
        stored = set(self._directory.glob("*.json"))
        places: dict[str, Place] = {}
        for group, members in groups.items():
            if len(members) > 1 or self._locate(group) in stored:
                places |= self._update(group, members)
            else:
                self._stop(group)
        for group in self._watches.keys() - groups.keys():
            self._stop(group)
        for file in stored - set(map(self._locate, groups)):
            with contextlib.suppress(OSError):
                file.unlink()
        changed = [key for key in self._places | places if self._places.get(key) != places.get(key)]
        self._places = places
        for listener in self.listeners if changed else ():
            listener(changed)
        return places

    def _update(self, group: Group, members: list[Member]) -> dict[str, Place]:
        """Tell the group's watch of its members, and return their places."""
        from corral.runner.checks.order_rules import Candidate
        from corral.runner.checks.order_watch import OrderWatch

        file = self._locate(group)
        blank = Place(group=file.stem, project=group.project, base=group.base)
        if group not in self._watches:
            watch = OrderWatch(self._checker, group.home, blank, file, self.note_change)
            task = report_errors(asyncio.create_task(watch.keep_current()))
            self._watches[group] = (watch, task)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        watch, _ = self._watches[group]
        candidates = []
        for record, status, _, ancestors in members[:COMPARED_MAX]:
            is_read = record.is_read_since_change  # or it may have been pushed since
            candidate = Candidate(
                number=record.number,
                head=status.commit if is_read else "",
                is_ready=is_read and _is_ready(status),
                ancestors=ancestors,
                is_pending=not is_read or status.checks is ChecksResult.RUNNING,
            )
            candidates.append(candidate)
        watch.update(candidates, {member.polled_base for member in members} - {""})
        shared = watch.places[candidates[0].number]
        over_limit = replace(
            blank,
            standing=Standing.OVER_LIMIT,
            order=shared.order,
            result=shared.result,
            reason=shared.reason,
        )
        return {one.record.key: watch.places.get(one.record.number, over_limit) for one in members}

    def _stop(self, group: Group) -> None:
        if group in self._watches:
            _, task = self._watches.pop(group)
            task.cancel()

    def _locate(self, group: Group) -> Path:
        """Return the file of the group's culprits. No other agent's or source's has its name."""
        scope = self._directory.parts[-2:]
        return self._directory / f"{hex_id('corral.checks.order/1', *scope, *group)}.json"


def group_records(records: Iterable[PullRecord]) -> dict[Group, list[Member]]:
    """Group the open ones that a poll has read: the oldest first, but each after its parent."""
    opened = [
        (record, record.snapshot, record.snapshot.status.pull)
        for record in records
        if record.snapshot and record.snapshot.status.pull and record.snapshot.status.is_open
    ]
    by_branch = {Group(one.project, one.address.home, one.branch): pull for one, _, pull in opened}
    groups: dict[Group, list[Member]] = {}
    for record, snapshot, pull in opened:
        group = Group(record.project, record.address.home, pull.base)
        stack = [record.number]
        while (parent := by_branch.get(group)) and parent.number not in stack:
            stack.insert(0, parent.number)
            group = group._replace(base=parent.base)
        if parent:  # they are stacked on each other, so each keeps its own base
            group = group._replace(base=pull.base)
            stack = [record.number]
        ancestors = tuple(stack[:-1])
        polled_base = "" if ancestors else snapshot.base_commit
        groups.setdefault(group, []).append(Member(record, snapshot.status, polled_base, ancestors))
    for members in groups.values():
        members.sort(key=_rank_member)
    return groups


def _rank_member(member: Member) -> tuple[int, int, int]:
    number = member.record.number
    return max((number, *member.ancestors)), len(member.ancestors), number


def _is_ready(status: Status) -> bool:
    """Whether nothing but a person's decision is missing.

    A forge that has not compared it yet is no obstacle, because it compares again after each merge.
    """
    is_draft = status.pull is not None and status.pull.is_draft
    has_obstacle = is_draft or status.has_conflict or status.changes_requested_by
    return status.checks in _GREEN and not has_obstacle
