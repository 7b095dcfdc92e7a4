"""Answer a bridge's queries about its issue tasks, and signal when an answer has become outdated.

A query allows one signal. So nothing piles up while the bridge is away, and a bridge that never
asks gets none. The signal is on disk from the query on: a runner that starts sends it, because it
does not know what its predecessor has answered.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from corral.core.clock import wall_ms
from corral.core.wire.forge_facts import PullEntry, Query, Report
from corral.core.wire.pulls import Lifecycle, Place, PullFacts
from corral.runner.follow.poller import CUT_SHORT_INTERVAL_S, Poller, PollerContext
from corral.runner.follow.pull_facts import make_facts
from corral.runner.follow.records import PullRecord, derive_key
from corral.runner.follow.watches.states import Name, StatePoller
from corral.runner.forge.setup.identity import find_route
from corral.runner.protocol.messages import Late, PrepareRequest, RunOutcome, RunResult
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage.spool import Spool
from corral.runner.tasks import report_errors

POLL_INTERVAL_S = 60.0
COMPARE_INTERVAL_S: Final = 5.0  # for what changes no record, such as a failing poll
DEBOUNCE_S: Final = 1.0
KEPT_MS: Final = 25 * 60_000  # a bridge asks again sooner, for as long as it wants to know
_NOT_FOLLOWED: Final = "Corral does not follow this pull request"
_NO_PROJECT: Final = "the agent no longer has this repository, or a token for it"


@dataclass(kw_only=True)
class Watch:
    """One client's latest query about one project."""

    query: Query
    states: StatePoller
    asked_ms: int = 0
    reported: Report = field(default_factory=Report)  # without ages
    signal: Late | None = None  # None once it is sent
    reserved: Path | None = None  # the signal's file
    merged: dict[int, PullFacts] = field(default_factory=dict)  # whose records are deleted
    has_changed: asyncio.Event = field(default_factory=asyncio.Event)
    is_asked: asyncio.Event = field(default_factory=asyncio.Event)


class Watcher:
    """The watches of one source. `started_ms` is when its records were loaded."""

    def __init__(
        self,
        context: PollerContext,
        pollers: Mapping[str, Poller],
        find_places: Callable[[], Mapping[str, Place]],
        spool: Spool,
        started_ms: int,
    ) -> None:
        self.tasks: set[asyncio.Task[None]] = set()
        self._context = context
        self._pollers = pollers
        self._find_places = find_places
        self._spool = spool
        self._started_ms = started_ms
        self._watches: dict[tuple[str, str], Watch] = {}
        context.store.listeners.append(lambda _project: self.note_change())

    def note_change(self) -> None:
        """Note that a record or a merge order has changed."""
        for watch in self._watches.values():
            for number, record in self._find_records(watch).items():
                facts = make_facts(record, wall_ms())
                if facts and facts.lifecycle is Lifecycle.MERGED:
                    watch.merged[number] = facts
            watch.has_changed.set()

    async def answer(self, query: Query, request: PrepareRequest) -> Report:
        """Return what is known now, without asking the forge, and watch for its changes."""
        if find_route(self._context.plan, query.project, query.repository) is None:
            entries = tuple(PullEntry(number=one, staleness=_NO_PROJECT) for one in query.pulls)
            return Report(pulls=entries, issue_staleness=_NO_PROJECT)
        key = (request.origin.conversations[0], query.project)
        watch = self._watches.get(key) or self._start(key, query)
        watch.query = query
        watch.asked_ms = wall_ms()
        watch.merged = {one: facts for one, facts in watch.merged.items() if one in query.pulls}
        report = await self._describe(watch)
        watch.reported = _remove_ages(report)
        if self._context.plan.late_output:
            watch.signal = self._build_signal(request)
            watch.reserved = self._spool.reserve(watch.signal, watch.reserved)
        watch.is_asked.set()
        return report

    def _build_signal(self, request: PrepareRequest) -> Late:
        """Return late output that follows the query. That alone tells the bridge what it is."""
        return Late(
            turn=self._spool.new_id(),
            result=RunResult(RunOutcome.COMPLETED, QUIET_REPLY.encode(), "", went=True),
            after="",  # it waits for no reply
            after_attempt=0,
            sender=request.sender,
            channel=request.channel,
            thread=request.thread,
        )

    def _start(self, key: tuple[str, str], query: Query) -> Watch:
        watch = Watch(query=query, states=StatePoller(query.project, self._context))
        self._watches[key] = watch
        task = report_errors(asyncio.create_task(self._run(key, watch)))
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return watch

    async def _run(self, key: tuple[str, str], watch: Watch) -> None:
        """Poll and signal, until the client has stopped asking."""
        try:
            async with asyncio.TaskGroup() as group:
                polling = group.create_task(self._keep_polling(watch))
                while wall_ms() - watch.asked_ms < KEPT_MS:
                    await _wait(watch.has_changed, COMPARE_INTERVAL_S)
                    await asyncio.sleep(DEBOUNCE_S)
                    await self.signal_change(watch)
                polling.cancel()
                if watch.reserved:
                    self._spool.discard(watch.reserved)
                del self._watches[key]  # before the poll has ended, so that a query gets a new one
        finally:
            if self._watches.get(key) is watch:
                del self._watches[key]

    async def signal_change(self, watch: Watch) -> None:
        """Send the watch's signal, if it still has that and its last answer is outdated."""
        if watch.signal is None or _remove_ages(await self._describe(watch)) == watch.reported:
            return
        self._spool.add(watch.signal, watch.reserved)
        watch.signal = watch.reserved = None

    async def _keep_polling(self, watch: Watch) -> None:
        """Poll once a minute, and sooner for what has never been read."""
        while True:
            await self.poll(watch)
            due_ms = wall_ms() + POLL_INTERVAL_S * 1000
            await asyncio.sleep(DEBOUNCE_S)
            if self._has_untried(watch):  # the budget has cut the poll short
                await asyncio.sleep(min(CUT_SHORT_INTERVAL_S, POLL_INTERVAL_S))
            while not self._has_untried(watch) and 0 < due_ms - wall_ms() <= POLL_INTERVAL_S * 1000:
                await _wait(watch.is_asked, (due_ms - wall_ms()) / 1000)

    def _has_untried(self, watch: Watch) -> bool:
        return not watch.states.staleness and watch.states.has_untried(self._list_names(watch))

    async def poll(self, watch: Watch) -> None:
        """Read the states that no poll of a followed pull request covers."""
        names = self._list_names(watch)
        watch.states.keep_only(names)
        if not names:
            return
        await watch.states.poll(names)
        for number, record in self._find_records(watch).items():
            reading = watch.states.readings.get(Name(number, is_pull=True))
            if record.is_closed and reading and reading.state != Lifecycle.CLOSED:
                with contextlib.suppress(OSError):  # the next poll tries again
                    self._context.store.save(replace(record, changed_ms=wall_ms()))
                self._pollers[record.project].poll_soon()
        watch.has_changed.set()

    def _list_names(self, watch: Watch) -> set[Name]:
        """Closed pull requests are included, because following is slow to see their merge."""
        followed = {
            number for number, one in self._find_records(watch).items() if not one.is_closed
        }
        pulls = set(watch.query.pulls) - followed - watch.merged.keys()
        names = {Name(number, is_pull=True) for number in pulls}
        return names | {Name(number, is_pull=False) for number in watch.query.issues}

    def _find_records(self, watch: Watch) -> dict[int, PullRecord]:
        """Return the records of the watch's pull requests that are polled, by number."""
        poller = self._pollers.get(watch.query.project)
        numbers = set(watch.query.pulls)
        records = poller.list_records() if poller else []
        return {record.number: record for record in records if record.number in numbers}

    async def _describe(self, watch: Watch) -> Report:
        places = self._find_places()
        records = self._find_records(watch)
        entries = []
        for number in watch.query.pulls:
            if number in watch.merged:
                entries.append(PullEntry(number=number, facts=watch.merged[number]))
            elif (record := records.get(number)) and not record.is_closed:
                entries.append(await self._describe_followed(record, places.get(record.key)))
            else:
                entries.append(self._describe_other(watch, number, record))
        readings = watch.states.readings
        states = {one: readings.get(Name(one, is_pull=False)) for one in watch.query.issues}
        is_open = {number: reading.state == "open" for number, reading in states.items() if reading}
        return Report(
            pulls=tuple(entries),
            open_issues=tuple(number for number in is_open if is_open[number]),
            closed_issues=tuple(number for number in is_open if not is_open[number]),
            issue_staleness=watch.states.staleness if states else "",
        )

    async def _describe_followed(self, record: PullRecord, place: Place | None) -> PullEntry:
        """What an earlier runner has read is left out: after a restore, the bridge knows more."""
        poller = self._pollers[record.project]
        entry = PullEntry(number=record.number, staleness=poller.explain_staleness(record))
        is_in_use = await self._context.may_be_in_use(record)
        facts = make_facts(record, wall_ms(), place, may_fix=poller.may_fix, is_in_use=is_in_use)
        if facts is None or record.read_ms < self._started_ms:
            return entry
        return replace(entry, facts=facts, age_s=_find_age_s(record.read_ms))

    def _describe_other(self, watch: Watch, number: int, closed: PullRecord | None) -> PullEntry:
        """Describe one that was closed or has no record. Only its lifecycle is polled here."""
        states = watch.states
        entry = PullEntry(number=number, staleness=states.staleness)
        reading = states.readings.get(Name(number, is_pull=True))
        facts = make_facts(closed, wall_ms()) if closed else None
        if closed and closed.read_ms > (states.polled_ms if reading else self._started_ms):
            return replace(entry, facts=facts, age_s=_find_age_s(closed.read_ms))
        if reading is None:
            return entry
        if facts is None:
            project = watch.query.project
            key = derive_key(project, self._context.plan.forges[project]["repository"], number)
            facts = PullFacts(pull=key, is_settled=True)
        if reading.state == Lifecycle.OPEN and not closed:
            entry = replace(entry, staleness=entry.staleness or _NOT_FOLLOWED)
        facts = replace(facts, lifecycle=Lifecycle(reading.state))
        return replace(entry, facts=facts, age_s=_find_age_s(states.polled_ms))


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    event.clear()


def _find_age_s(read_ms: int) -> int:
    return max(wall_ms() - read_ms, 0) // 1000


def _remove_ages(report: Report) -> Report:
    return replace(report, pulls=tuple(replace(entry, age_s=0) for entry in report.pulls))
