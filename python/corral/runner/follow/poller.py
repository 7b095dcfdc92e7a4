"""Poll one project's repository while it has followed pull requests, and report their events."""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.clock import mono_s, wall_ms
from corral.core.diagnosis.findings import Finding, fault
from corral.runner.follow import branch_moves, event_rules, request_budget
from corral.runner.follow.poll_failures import PollFailures
from corral.runner.follow.poll_messages import (
    PollRequest,
    PollResult,
    PollTarget,
)
from corral.runner.follow.record_store import RecordStore
from corral.runner.follow.records import PullRecord
from corral.runner.follow.request_budget import RequestBudgets
from corral.runner.follow.snapshots import ReadDepth, Snapshot
from corral.runner.forge.child_calls import ChildFailure, call_child
from corral.runner.forge.records import home_branches
from corral.runner.forge.setup.writer_access import REMEDY
from corral.runner.forge.statuses.status import ChecksResult
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.plan import AcpPlan

QUIET_INTERVAL_S = 60.0
ACTIVE_INTERVAL_S = 30.0
SOON_S = 5.0  # after a push or a turn
RECENT_MS: Final = 120_000  # for this long after a change, further checks may still appear
UNSURE_MS: Final = 10 * 60_000  # the wait for a first check, or for the answer on a conflict
RUNNING_MAX_MS: Final = 6 * 3_600_000  # after this long, running checks are no longer urgent
RERUN_LEAD_MS: Final = 60_000  # checks that may be rerun count as this much more overdue
POSTPONED_LEAD_MS: Final = 180_000  # likewise, checks that the last reading has postponed
CUT_SHORT_INTERVAL_S: Final = 10.0  # after a poll that has left something due
CLOSED_INTERVAL_MS: Final = 3_600_000  # the list does not show a merge of a closed pull request
MISSING_MAX_MS: Final = 86_400_000  # from the notice that the forge lacks a pull request
CHILD_TIMEOUT_S: Final = 90.0
SPARE_REQUESTS_MAX: Final = 100  # the top of the budget, for readings that can wait or are not due
BATCH_REQUESTS: Final = 50  # awaited after a poll was cut short, because each has overhead
ROUND_MIN_MS: Final = 90_000  # between two turns of one pull request
ROUND_MS_PER_PULL: Final = 3600  # so that the turns of many leave requests for their changes
READING_REQUESTS: Final = 5  # roughly, for a pull request and its checks

_log = logs.get("cowboy.runner")


@dataclass(frozen=True, slots=True, kw_only=True)
class PollerContext:
    """The configuration, stores and callbacks that the pollers of all projects share.

    Each source of requests has its own.
    """

    plan: AcpPlan
    git: Git
    store: RecordStore
    budgets: RequestBudgets
    homes: Path  # the folder of `forge.records.home_branches`
    is_in_use: Callable[[PullRecord], Awaitable[bool]]  # whether a request works on it now
    may_be_in_use: Callable[[PullRecord], Awaitable[bool]]  # the same, without running git
    checks: Mapping[str, Path] = field(default_factory=dict)  # `ForgeRoute.checks`, by project


class Poller:
    """The loop that polls one project's pull requests, stores their state and sends their news.

    It decides when to poll and how much to read, and leaves the reading to a child process. No
    failure here reaches a turn or another project.
    """

    def __init__(self, project: str, context: PollerContext) -> None:
        self.project = project
        self.may_fix = context.plan.projects[project]["follow"] == "fix"
        self.may_reply = bool(context.plan.projects[project].get("forge_comments"))
        self._context = context
        self._store = context.store
        self._woken = asyncio.Event()
        self._due_s = 0.0
        self._list_requests = 1
        self._is_behind = False  # the last poll has left something due
        self._failures = PollFailures(project)

    @property
    def route(self) -> ForgeRoute:
        """The project's forge and token. Read anew each time, because the token can be replaced."""
        route = self._context.plan.forges[self.project]
        if folder := self._context.checks.get(self.project):
            return route | {"checks": str(folder)}
        return route

    @property
    def _poll_cost_min(self) -> int:
        """The API requests that a useful poll needs: the list, and one pull request's checks."""
        return self._list_requests + (BATCH_REQUESTS if self._is_behind else READING_REQUESTS)

    def list_records(self) -> list[PullRecord]:
        """Return the records of this project's pull requests that are polled, open or closed."""
        return [record for record in self._list_stored() if not record.is_long_closed]

    def _list_stored(self) -> list[PullRecord]:
        """Return the records of this project's repository, unless their chat has lost access."""
        place = (self.project, self.route["repository"])
        records = self._store.records.values()
        return [
            one
            for one in records
            if (one.project, one.repository) == place and not one.has_lost_access
        ]

    def explain_staleness(self, record: PullRecord) -> str:
        """Return why polls do not update this pull request's facts, or "" if they do."""
        if not self.route["token"]:
            return "the project's token is missing"
        return self._failures.explain_staleness(record.number)

    def list_faults(self) -> list[Finding]:
        """Return the problems for the operator: failing polls, or unverifiable reviewers."""
        check = f"pull requests of {self.project}"
        records = self.list_records()
        faults = self._failures.list_faults(check) if records else []
        if any(record.snapshot and record.snapshot.has_unverified_reviewer for record in records):
            text = "the forge does not say whether a reviewer may write, so that review is ignored"
            faults.append(fault(check, "forge_writers_unknown", text, REMEDY))
        return faults

    def poll_soon(self) -> None:
        """Bring the next poll forward to a few seconds from now, if the rate limits allow."""
        self._due_s = min(self._due_s, mono_s() + SOON_S)
        self._woken.set()

    async def keep_polling(self) -> None:
        """Poll the forge whenever that is due and the API rate limit allows, until cancelled."""
        while True:
            self._woken.clear()
            delay_s = self._find_delay_s()
            if delay_s > 0:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(None if delay_s == math.inf else delay_s):
                        await self._woken.wait()
                continue
            self._due_s = math.inf
            async with self._context.budgets.reserve(self.route, self._poll_cost_min) as may_poll:
                interval_s = await self._poll() if may_poll else 0
            self._due_s = min(self._due_s, mono_s() + interval_s)

    async def refresh(self, record: PullRecord) -> PullRecord | None:
        """Read all of one pull request from the forge now, and return its updated record.

        Return None if it cannot be read, or does not exist. This sends no event.
        """
        budgets = self._context.budgets
        async with budgets.reserve(self.route, 0) as may_read:
            if not may_read:
                return None
            record = self._store.records.get(record.key, record)  # a poll may have come first
            target = PollTarget(record.number, record.snapshot, ReadDepth.ALL)
            cache = str(budgets.response_cache)
            result = await self._run_child(
                PollRequest(self.route, [target], 1, may_fix=self.may_fix, response_cache=cache)
            )
            keys = self._store_snapshots([record], result)
        return self._store.records.get(record.key) if keys else None

    def _find_delay_s(self) -> float:
        """Return the seconds until the next poll, which are infinite if nothing is followed."""
        if not self.list_records():
            self._due_s = math.inf  # until `poll_soon`
            return math.inf
        allowed_in_s = self._context.budgets.find_delay_s(self.route, self._poll_cost_min)
        return max(self._due_s - mono_s(), allowed_in_s)

    async def _poll(self) -> float:
        """Poll once, store and report what has changed, and return the seconds until the next."""
        records = sorted(self.list_records(), key=_rank_record)
        records = [one for one in records if not self._failures.is_backing_off(one.number)]
        if not (records and self.route["token"]):  # the runner's own check reports the token
            return QUIET_INTERVAL_S
        depths = await self._choose_depths(records)
        request = self._build_request(records, depths)
        if request.uses_list:  # which shows for free whether a long closed one is open again
            closed = [one for one in self._list_stored() if one.is_long_closed]
            targets = [PollTarget(one.number, one.snapshot, ReadDepth.NOTHING) for one in closed]
            request = request._replace(targets=[*request.targets, *targets])
            records += closed
        result = await self._run_child(request)
        self._is_behind = not result.is_complete and bool(result.snapshots)
        for key in self._store_snapshots(records, result) + self._list_confirmed(records, result):
            await self._report_due_events(key)
        self._report_unreadable()
        return await self._choose_interval_s()

    def _report_unreadable(self) -> None:
        """Tell the chats of the pull requests whose reads keep failing, once each."""
        for record in self.list_records():
            if error := self._failures.find_lasting_error(record.number):
                with contextlib.suppress(OSError):  # the next poll tries again
                    self._store.report_unreadable(record, error)

    async def _choose_interval_s(self) -> float:
        """Return the seconds until the next poll.

        The interval is short while anything is due to be read, and ends when news is due to be
        sent or a pull request has its turn.
        """
        records = self.list_records()
        is_active = any(await self._choose_depths(records))
        interval_s = ACTIVE_INTERVAL_S if is_active else QUIET_INTERVAL_S
        if self._is_behind:
            interval_s = min(interval_s, CUT_SHORT_INTERVAL_S)
        now_ms = wall_ms()
        round_ms = self._choose_round_ms(records)
        for record in records:
            turn_in_s = (record.read_ms + round_ms - now_ms) / 1000
            if turn_in_s > 0 and not record.is_closed:
                interval_s = min(interval_s, max(turn_in_s, CUT_SHORT_INTERVAL_S))
            reread_ms = record.snapshot.reread_ms if record.snapshot else 0
            for due_ms in (reread_ms, *event_rules.list_unreported(record).values()):
                if due_ms > now_ms:
                    interval_s = min(interval_s, (due_ms - now_ms) / 1000)
        return interval_s

    def _uses_list(self, records: Sequence[PullRecord]) -> bool:
        return len(records) > 1 + self._list_requests

    def _choose_round_ms(self, records: Sequence[PullRecord]) -> float:
        """Return the time after which each open pull request is read, whatever the others do."""
        if not self._uses_list(records):  # each poll reads them all
            return math.inf
        open_count = sum(not record.is_closed for record in records)
        round_ms = max(ROUND_MIN_MS, open_count * ROUND_MS_PER_PULL)
        # On the other forges, a reading takes about twice as many requests.
        return round_ms if self.route["kind"] == "gitea" else 2 * round_ms

    async def _choose_depths(self, records: Sequence[PullRecord]) -> list[ReadDepth]:
        round_ms = self._choose_round_ms(records)
        return [await self._choose_depth(record, round_ms) for record in records]

    async def _choose_depth(self, record: PullRecord, round_ms: float) -> ReadDepth:
        """Return how much of this pull request the next poll must read.

        One that the agent is working on needs nothing once its last change is read, because its
        news waits anyway.
        """
        if self._failures.is_backing_off(record.number):
            return ReadDepth.NOTHING
        if self._failures.refusal or self._is_failing(record):
            return ReadDepth.ALL  # only a whole reading can prove that the fault has ended
        depth = _find_due_depth(record)
        if _has_turn(record, round_ms):
            depth = max(depth, ReadDepth.CHECKS)
        if depth and record.is_read_since_change and await self._context.may_be_in_use(record):
            return ReadDepth.NOTHING
        return depth

    def _is_failing(self, record: PullRecord) -> bool:
        """Whether the pull request's last read has failed, even if that was before a restart."""
        if record.is_reported_unreadable or (record.snapshot and record.snapshot.reviews_error):
            return True
        return self._failures.is_failing(record.number)

    def _can_wait(self, record: PullRecord, round_ms: float) -> bool:
        """Whether a pull request that is listed as unchanged may wait for spare requests.

        It may until its turn, if it was read since its last push and no news waits for a reading.
        """
        if self._is_failing(record) or _has_turn(record, round_ms):
            return False
        has_urgent_news = _list_due_kinds(record) - {event_rules.ConditionKind.REVIEW}
        return record.is_read_since_change and not has_urgent_news

    def _build_request(
        self, records: Sequence[PullRecord], depths: Sequence[ReadDepth]
    ) -> PollRequest:
        """Build the request for one poll. `depths` says how much of each pull request to read.

        With more than a few, it is cheaper to list them first and skip the unchanged ones. Readings
        that may find nothing new then use only the top of the budget, so that requests are left
        for real changes. That holds only until it is their turn.
        """
        uses_list = self._uses_list(records)
        least = ReadDepth.NOTHING if uses_list else ReadDepth.CHECKS
        may_postpone = uses_list and not self._failures.refusal
        round_ms = self._choose_round_ms(records)
        budget = self._context.budgets.read(self.route)
        available = int(budget.level)
        return PollRequest(
            route=self.route,
            targets=[
                PollTarget(
                    record.number,
                    record.snapshot,
                    max(depth, least),
                    self._is_failing(record),
                    can_wait=may_postpone and self._can_wait(record, round_ms),
                )
                for record, depth in zip(records, depths, strict=True)
            ],
            requests_max=available,
            spare_requests=available - (request_budget.BURST_MAX - SPARE_REQUESTS_MAX),
            uses_list=uses_list,
            may_fix=self.may_fix,
            quotas=budget.quotas,
            response_cache=str(self._context.budgets.response_cache),
        )

    async def _run_child(self, request: PollRequest) -> PollResult:
        """Run one poll in a child process, and note its cost and any rate limit or refusal."""
        module = f"{__package__}.poll_main"
        output = await call_child(self._context.git, module, request, PollResult, CHILD_TIMEOUT_S)
        result = charge_poll(self._context.budgets, request, output)
        self._list_requests = result.list_requests or self._list_requests
        self._failures.record_poll(result)
        return result

    def _store_snapshots(self, asked: Sequence[PullRecord], result: PollResult) -> list[str]:
        """Store the state that a poll has read, and return the ids of the updated pull requests.

        `asked` has the records as they were when the poll began. The record of a pull request that
        should not be followed is deleted.
        """
        keys = []
        now_ms = wall_ms()
        for earlier in asked:
            record = self._store.records.get(earlier.key)
            if record is None or record.number not in result.snapshots:
                continue
            if record.changed_ms != earlier.changed_ms or record.reported != earlier.reported:
                continue  # a push or a reply during the poll is newer than this snapshot
            snapshot = result.snapshots[record.number]
            if snapshot is None and _may_reappear(record, now_ms):
                continue
            with contextlib.suppress(OSError):  # on a full disk, the next poll reads it again
                if snapshot is None or not _should_follow(record, snapshot):
                    self._store.remove(record)
                    continue
                if record.number in result.checked:
                    record = replace(record, read_ms=now_ms)
                updated = self._apply_snapshot(record, snapshot, now_ms)
                if record.number not in result.errors:
                    updated = replace(updated, is_reported_unreadable=False)
                elif record.skips_past and snapshot.status.is_open:  # part of its past is unread
                    updated = replace(updated, skips_past=True)
                self._store.save(updated)
                keys.append(record.key)
        return keys

    def _list_confirmed(self, asked: Sequence[PullRecord], result: PollResult) -> list[str]:
        """Return the ids of the pull requests whose due news needs no reading of its own.

        That news is only reviews, which the forge's list confirms by showing no change.
        """
        unread = set(result.unchanged) - set(result.snapshots)
        return [
            record.key
            for record in asked
            if record.number in unread
            and self._store.records.get(record.key) == record
            and record.is_read_since_change
            and _list_due_kinds(record) == {event_rules.ConditionKind.REVIEW}
        ]

    def _apply_snapshot(self, record: PullRecord, snapshot: Snapshot, now_ms: int) -> PullRecord:
        """Return the record with this snapshot, whose `is_ours` says who last moved the branch."""
        head = snapshot.status.commit
        pushed = home_branches.list_pushed(self._context.homes / record.address.home, record.branch)
        record = branch_moves.record_head(record, head, pushed, now_ms)
        is_ours = head in pushed and branch_moves.is_at_own_commit(record, head)
        snapshot = replace(snapshot, status=replace(snapshot.status, is_ours=is_ours))
        return event_rules.apply_snapshot(record, snapshot, now_ms)

    async def _report_due_events(self, key: str) -> None:
        """Send one pull request's due news, as a turn for the agent or a notice to the chat.

        There can be both, because a turn leaves what it cannot fix to a notice. Nothing is sent
        while a request works on the pull request.
        """
        while record := self._store.records.get(key):
            pending = event_rules.find_due_event(record, wall_ms(), may_fix=self.may_fix)
            if pending is None or not record.address.channel:
                return
            if await self._context.is_in_use(record):
                return
            if self._store.records.get(key) != record:  # it has changed during that wait
                return
            try:
                self._store.report(record, pending)
            except OSError as error:
                _log.warning("pull_event_not_stored", number=record.number, error=error.strerror)
                return


def charge_poll(
    budgets: RequestBudgets, request: PollRequest, result: PollResult | ChildFailure
) -> PollResult:
    """Deduct a poll's requests, and return its result. A failed child has used all that it may."""
    if isinstance(result, ChildFailure):
        budgets.empty_quotas(request.route)
        error = f"the polling process has failed: {result.error}"
        result = PollResult(requests=request.requests_max, error=error)
    budgets.spend(request.route, result.requests, result.limits, result.wait_s)
    return result


def _may_reappear(record: PullRecord, now_ms: int) -> bool:
    """Whether to keep polling a pull request that the forge had, and now says does not exist.

    It may be deleted, or only hidden for a while. Its chat is told before following ends.
    """
    if record.snapshot is None or record.is_closed or not record.address.channel:
        return False
    return not record.is_reported_unreadable or now_ms - record.last_event_ms < MISSING_MAX_MS


def _should_follow(record: PullRecord, snapshot: Snapshot) -> bool:
    """Whether the forge's pull request is the one that the record means, and is worth following.

    A journal of release 0.9 may name one that ended long ago, or that belongs to another
    project. A closed one may be reopened, and a merged one is kept only to tell its chat.
    """
    pull = snapshot.status.pull
    if pull is None or pull.is_fork:
        return False
    if pull.state == "open":
        return pull.branch == record.branch
    if not record.address.channel:
        return False
    return pull.state == "closed" or not record.skips_past


def _rank_record(record: PullRecord) -> int:
    """Return the sort key of a pull request in a poll: the longest unread comes first.

    Checks that somebody may rerun get a head start, because the list of open pull requests does not
    show a rerun. So do checks that the last reading has postponed.
    """
    if record.snapshot and record.snapshot.has_postponed_checks:
        return record.read_ms - POSTPONED_LEAD_MS
    checks = record.snapshot.status.checks if record.snapshot else None
    may_be_rerun = checks in (
        ChecksResult.FAILED,
        ChecksResult.CANCELLED,
        ChecksResult.WAITING,
        ChecksResult.MISSING,
    )
    if may_be_rerun and not _find_due_depth(record):
        return record.read_ms - RERUN_LEAD_MS
    return record.read_ms


def _list_due_kinds(record: PullRecord) -> set[event_rules.ConditionKind]:
    """Return the kinds of news that the pull request's chat should have heard by now."""
    unreported = event_rules.list_unreported(record) if record.address.channel else {}
    now_ms = wall_ms()
    return {event_rules.find_kind(one) for one, due_ms in unreported.items() if due_ms <= now_ms}


def _has_turn(record: PullRecord, round_ms: float) -> bool:
    """Whether an open pull request has been unread for a whole round.

    Even a quiet one needs its turn, because the list of open pull requests does not show checks.
    """
    if record.snapshot and record.snapshot.has_postponed_checks:
        round_ms /= 3  # its checks are older than its last reading
    return not record.is_closed and wall_ms() - record.read_ms >= round_ms


def _find_due_depth(record: PullRecord) -> ReadDepth:
    """Return how much of a pull request must be read even if the forge lists it as unchanged."""
    if record.snapshot is None or not record.is_settled:
        return ReadDepth.ALL
    status = record.snapshot.status
    now_ms = wall_ms()
    if 0 < record.snapshot.reread_ms <= now_ms:
        return ReadDepth.ALL
    if record.is_closed:
        is_due = now_ms - record.read_ms >= CLOSED_INTERVAL_MS
        return ReadDepth.PULL if is_due else ReadDepth.NOTHING
    age_ms = now_ms - record.changed_ms
    if age_ms < RECENT_MS or _list_due_kinds(record) or record.snapshot.has_postponed_checks:
        return ReadDepth.CHECKS
    if status.running:
        return ReadDepth.CHECKS if age_ms < RUNNING_MAX_MS else ReadDepth.NOTHING
    awaits_check = status.checks in (ChecksResult.NONE, ChecksResult.MISSING)
    if awaits_check and age_ms < UNSURE_MS:
        return ReadDepth.CHECKS
    awaits_conflict_answer = now_ms - record.conflict_unknown_since_ms < UNSURE_MS
    return ReadDepth.PULL if awaits_conflict_answer else ReadDepth.NOTHING
