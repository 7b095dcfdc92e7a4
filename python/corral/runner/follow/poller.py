"""Poll one project's repository while it has followed pull requests, and report their news."""

import asyncio
import contextlib
import json
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.clock import mono_s, wall_ms
from corral.core.diagnosis.findings import Finding, fault
from corral.runner.follow import allowance, news
from corral.runner.follow.allowance import Allowances
from corral.runner.follow.orders import Order, Outcome, Subject, parse_outcome
from corral.runner.follow.records import Followed
from corral.runner.follow.shelf import Shelf
from corral.runner.follow.views import Depth, View
from corral.runner.forge import home_branches
from corral.runner.forge.status import Checks
from corral.runner.projects.git import CommandError, Git
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.plan import AcpPlan
from corral.runner.python_command import build_python_command
from corral.runner.sandbox.confinement import OUTSIDE

QUIET_INTERVAL_S = 60.0
ACTIVE_INTERVAL_S = 30.0
SOON_S = 5.0  # after a push or a turn
RECENT_MS: Final = 120_000  # after a change, further checks may still appear
UNSURE_MS: Final = 10 * 60_000  # for a first check to appear, or a comparison to end
RUNNING_MAX_MS: Final = 6 * 3_600_000
RERUN_LEAD_MS: Final = 3_600_000
RATE_LIMIT_MAX_S: Final = 3600.0
CHILD_TIMEOUT_S: Final = 90.0
READING_REQUESTS: Final = 5  # roughly, for a pull request and its checks

_log = logs.get("cowboy.runner")


@dataclass(frozen=True, slots=True, kw_only=True)
class Means:
    """What the pollers of one source share. `homes` is the folder of `forge.home_branches`."""

    plan: AcpPlan
    git: Git
    shelf: Shelf
    allowances: Allowances
    homes: Path
    is_worked_on: Callable[[Followed], Awaitable[bool]]
    is_touched: Callable[[Followed], Awaitable[bool]]  # likewise, as far as is known without git


class Poller:
    """The polling of one project. No failure here reaches a turn or another project."""

    def __init__(self, project: str, means: Means) -> None:
        self.project = project
        self.may_fix = means.plan.projects[project]["follow"] == "fix"
        self._means = means
        self._shelf = means.shelf
        self._poked = asyncio.Event()
        self._due_s = 0.0
        self._limited_until_s = 0.0
        self._list_requests = 1
        self._refusal = ""

    @property
    def route(self) -> ForgeRoute:
        """Its token can change."""
        return self._means.plan.forges[self.project]

    @property
    def _least_requests(self) -> int:
        """What a useful poll costs."""
        return self._list_requests + READING_REQUESTS

    def list_records(self) -> list[Followed]:
        now_ms = wall_ms()
        place = (self.project, self.route["repository"])
        return [
            record
            for record in self._shelf.records.values()
            if (record.project, record.repository) == place and not record.is_dormant(now_ms)
        ]

    def list_faults(self) -> list[Finding]:
        faults = []
        check = f"pull requests of {self.project}"
        records = self.list_records()
        if records and self._refusal:
            hint = "following resumes once the forge accepts the token"
            faults.append(fault(check, "forge_token_refused", self._refusal, hint))
        if any(record.view and record.view.has_unproved_reviewer for record in records):
            text = "the forge does not say whether a reviewer may write, so that review is ignored"
            hint = "give the token's account the right to see the repository's members"
            faults.append(fault(check, "forge_writers_unknown", text, hint))
        return faults

    def poke(self) -> None:
        """Poll soon, as far as the limits allow."""
        self._due_s = min(self._due_s, mono_s() + SOON_S)
        self._poked.set()

    async def keep_polling(self) -> None:
        while True:
            self._poked.clear()
            delay_s = self._find_delay_s()
            if delay_s > 0:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(None if delay_s == math.inf else delay_s):
                        await self._poked.wait()
                continue
            self._due_s = math.inf
            async with self._means.allowances.reserve(self.route, self._least_requests):
                interval_s = await self._poll()
            self._due_s = min(self._due_s, mono_s() + interval_s)

    async def refresh(self, record: Followed) -> Followed | None:
        """Read all of one pull request now. Return None if that fails, or if it does not exist."""
        if mono_s() < self._limited_until_s:
            return None
        async with self._means.allowances.reserve(self.route, 0):
            record = self._shelf.records.get(record.key, record)  # a poll may have come first
            subject = Subject(record.number, record.view, Depth.ALL)
            outcome = await self._ask(Order(self.route, [subject], 1, may_fix=self.may_fix))
            keys = self._store_views([record], outcome)
        return self._shelf.records.get(record.key) if keys else None

    def _find_delay_s(self) -> float:
        if not self.list_records():
            self._due_s = math.inf  # until a poke
            return math.inf
        allowed_in_s = self._means.allowances.find_delay_s(self.route, self._least_requests)
        return max(max(self._due_s, self._limited_until_s) - mono_s(), allowed_in_s)

    async def _poll(self) -> float:
        """Return the time until the next poll."""
        records = sorted(self.list_records(), key=_rank_record)
        if not self.route["token"]:  # the runner's own check reports that
            return QUIET_INTERVAL_S
        depths = [await self._choose_depth(record) for record in records]
        outcome = await self._ask(self._build_order(records, depths))
        for key in self._store_views(records, outcome):
            await self._report_news(key)
        records = self.list_records()
        has_more = not outcome.is_complete and bool(outcome.views)
        is_active = has_more or any([await self._choose_depth(record) for record in records])
        interval_s = ACTIVE_INTERVAL_S if is_active else QUIET_INTERVAL_S
        now_ms = wall_ms()
        times_ms = [at for record in records for at in news.list_unreported(record).values()]
        return min([interval_s, *((at - now_ms) / 1000 for at in times_ms if at > now_ms)])

    async def _choose_depth(self, record: Followed) -> Depth:
        """The events of a pull request that is worked on wait, so it is in no hurry."""
        if self._refusal:  # only a whole reading can prove that the token has all its rights
            return Depth.ALL
        depth = _find_depth(record)
        if depth and record.is_read and await self._means.is_touched(record):
            return Depth.NOTHING
        return depth

    def _build_order(self, records: Sequence[Followed], depths: Sequence[Depth]) -> Order:
        """Half of the saved requests are kept for changes."""
        uses_list = len(records) > 1 + self._list_requests
        least = Depth.NOTHING if uses_list else Depth.CHECKS
        available = int(self._means.allowances.read(self.route))
        return Order(
            route=self.route,
            subjects=[
                Subject(record.number, record.view, max(depth, least))
                for record, depth in zip(records, depths, strict=True)
            ],
            requests_max=available,
            spare_requests=available - allowance.SAVED_MAX // 2,
            uses_list=uses_list,
            may_fix=self.may_fix,
        )

    async def _ask(self, order: Order) -> Outcome:
        command = build_python_command(f"{__package__}.poll_main")
        try:
            async with asyncio.timeout(CHILD_TIMEOUT_S):
                question = json.dumps(order).encode()
                output = await self._means.git.read_output(command, {}, OUTSIDE, question)
            outcome = parse_outcome(json.loads(output))
        except (CommandError, OSError, TypeError, ValueError) as error:
            _log.warning("forge_not_polled", project=self.project, error=type(error).__name__)
            outcome = Outcome(requests=order.requests_max)
        self._means.allowances.spend(order.route, outcome.requests)
        self._limited_until_s = mono_s() + min(outcome.wait_s, RATE_LIMIT_MAX_S)
        self._list_requests = outcome.list_requests or self._list_requests
        if outcome.refusal or outcome.views:  # an outage proves nothing about the token
            self._refusal = outcome.refusal
        return outcome

    def _store_views(self, asked: Sequence[Followed], outcome: Outcome) -> list[str]:
        """Return the keys of the records that have a new view."""
        keys = []
        now_ms = wall_ms()
        for earlier in asked:
            record = self._shelf.records.get(earlier.key)
            if record is None or record.number not in outcome.views:
                continue
            if record.changed_ms != earlier.changed_ms or record.reported != earlier.reported:
                continue  # a push or a reply during the poll is newer than this view
            view = outcome.views[record.number]
            with contextlib.suppress(OSError):  # on a full disk, the next poll reads it again
                if view is None or not _is_subject(record, view):
                    self._shelf.remove(record)
                    continue
                if record.number in outcome.checked:
                    record = record._replace(read_ms=now_ms)
                self._shelf.save(news.observe(record, self._add_pusher(record, view), now_ms))
                keys.append(record.key)
        return keys

    def _add_pusher(self, record: Followed, view: View) -> View:
        ours = home_branches.list_pushed(self._means.homes / record.address.home, record.branch)
        return view._replace(status=view.status._replace(is_ours=view.status.commit in ours))

    async def _report_news(self, key: str) -> None:
        """A turn leaves what it does not cover to a notice."""
        while record := self._shelf.records.get(key):
            found = news.find_news(record, wall_ms(), may_fix=self.may_fix)
            if found is None or not record.address.channel:
                return
            if await self._means.is_worked_on(record) or self._shelf.records.get(key) != record:
                return
            try:
                self._shelf.report(record, found)
            except OSError as error:
                _log.warning("pull_event_not_stored", number=record.number, error=error.strerror)
                return


def _is_subject(record: Followed, view: View) -> bool:
    """A journal of release 0.9 may name what has ended long ago, or belongs to another project."""
    pull = view.status.pull
    if pull is None or pull.is_fork:
        return False
    if pull.state == "open":
        return pull.branch == record.branch
    return bool(record.address.channel) and not record.skips_past


def _rank_record(record: Followed) -> int:
    """Return its place in a poll. No list shows a rerun, so likely ones are looked for sooner."""
    checks = record.view.status.checks if record.view else None
    may_be_rerun = checks in (Checks.FAILED, Checks.CANCELLED, Checks.WAITING)
    if may_be_rerun and not _find_depth(record):
        return record.read_ms - RERUN_LEAD_MS
    return record.read_ms


def _find_depth(record: Followed) -> Depth:
    """Return how much of it is due in any case."""
    age_ms = wall_ms() - record.changed_ms
    if record.view is None or not record.is_settled:
        return Depth.ALL
    status = record.view.status
    unreported = news.list_unreported(record) if record.address.channel else {}
    if age_ms < RECENT_MS or any(due_ms <= wall_ms() for due_ms in unreported.values()):
        return Depth.CHECKS
    if status.running:
        return Depth.CHECKS if age_ms < RUNNING_MAX_MS else Depth.NOTHING
    if status.checks is Checks.NONE and age_ms < UNSURE_MS:
        return Depth.CHECKS
    return Depth.PULL if wall_ms() - record.comparing_ms < UNSURE_MS else Depth.NOTHING
