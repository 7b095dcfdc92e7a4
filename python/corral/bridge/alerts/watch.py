"""Check for faults, queue the operator's messages as room notices, and request the heartbeat URL.

A message is committed together with the state of its alerts, so it is sent once despite kills.
"""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import astuple, dataclass, field, replace
from datetime import timedelta
from typing import Final

import aiohttp

from corral.bridge import periodic
from corral.bridge.account.doctor import is_sync_stalled
from corral.bridge.alerts import rules
from corral.bridge.alerts.operator_room import SQL, OperatorRoom, Route
from corral.bridge.alerts.outages import Outages
from corral.bridge.alerts.probes import Probes
from corral.bridge.alerts.rules import CHECKS_PER_DELAY
from corral.bridge.connection import Connection
from corral.bridge.diagnosis import faults
from corral.bridge.errors import LedgerError
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.spending.budgets import list_budgets
from corral.bridge.ports import AuthFailed, Unreachable
from corral.bridge.settings import BridgeSettings
from corral.core import logs
from corral.core.clock import mono_s
from corral.core.crashpoints import crashpoint, register
from corral.core.diagnosis.findings import Finding, fault
from corral.core.http.client import find_cause, open_session
from corral.core.ids import new_uuid

WRITTEN: Final = register("alerts.message.written", "an alert is written, but not committed")
COMMITTED: Final = register("alerts.message.committed", "an alert is committed, but not sent")
DATABASE_RETRY_S: Final = 1.0  # so that the end of an outage is timed closely
PATIENT_PASSES: Final = 5  # before an invitation, and between later searches for a chat
HEARTBEAT_TIMEOUT_S: Final = 10.0
BACKLOG_MAX_S: Final = 120.0  # an older undelivered message stops the heartbeat

_log = logs.get("bridge.alerts")


@dataclass
class AlertWatch:
    """`noticed` is called when a message is ready to be sent."""

    settings: BridgeSettings
    ledger: Ledger
    room: OperatorRoom
    noticed: Callable[[], None]
    probes: Probes
    outages: Outages
    _queued: asyncio.Event = field(default_factory=asyncio.Event)
    _homeserver_fault: Finding | None = None
    _passes: int = 0

    async def run(self, active: asyncio.Event) -> None:
        """Watch while `active` is set, until cancelled. A slow homeserver delays no check."""
        after_s = self.settings.alert_after_s
        async with asyncio.TaskGroup() as group:
            group.create_task(self.probes.run(active))
            group.create_task(self._follow_members(active))
            interval_s = min(after_s / CHECKS_PER_DELAY, rules.INTERVAL_MAX_S)
            group.create_task(periodic.repeat(self._check, interval_s, active=active))
            with contextlib.suppress(TimeoutError):  # a new deployment's chats may not exist yet
                await asyncio.wait_for(self._queued.wait(), after_s / CHECKS_PER_DELAY)
            await periodic.repeat(self._deliver, after_s, active=active, wake=self._queued)

    async def _follow_members(self, active: asyncio.Event) -> None:
        """End the warning that the operator has no chat as soon as they join one."""
        changed = asyncio.Event()
        self.room.directory.member_watchers.append(changed)
        while await active.wait():
            await changed.wait()
            changed.clear()
            started_s = mono_s()
            if await periodic.run_and_log_errors(self.room.recheck_problem):
                self._queued.set()
            await asyncio.sleep(mono_s() - started_s)  # a search of many rooms is slow

    async def _check(self) -> float | None:
        """Update the alerts. Return a shorter delay if the database is unavailable."""
        may_end = self.probes.have_run  # after a restart, a fault may not be found again yet
        try:
            async with self.ledger.connection() as database:
                findings = await self._find_faults(database)
                async with database.transaction():
                    is_queued = await self._update_alerts(database, findings, may_end=may_end)
        except LedgerError:
            return min(DATABASE_RETRY_S, self.settings.alert_after_s)
        self.outages.confirm_check()
        if is_queued:
            crashpoint(COMMITTED)
            _log.info("alert queued", faults=sorted({finding.code for finding in findings}))
            self._queued.set()
        return None

    async def _find_faults(self, database: Connection) -> list[Finding]:
        settings = self.settings
        findings = self.probes.list_faults()
        findings += await faults.find_faults(database, settings)
        findings += await faults.check_unresolved(database)
        findings += await faults.check_reported(database)
        for account in await list_budgets(database, settings.budgets):
            subject = f"{account['scope']} budget {account['name']}"
            findings += [
                replace(finding, check=subject) for finding in faults.check_budgets([account])
            ]
        # A loss counts for a while even if the next delivery is accepted, so that a check sees it.
        recent = timedelta(seconds=settings.alert_after_s * 2)
        for name, loss in await database.fetch(faults.SQL["losses"], [*settings.webhooks], recent):
            findings.append(faults.describe_loss(name, loss))
        if self._homeserver_fault:
            findings.append(self._homeserver_fault)
        return findings

    async def _update_alerts(
        self, database: Connection, findings: list[Finding], *, may_end: bool
    ) -> bool:
        """Return whether a message was queued."""
        after = timedelta(seconds=self.settings.alert_after_s)
        now, sent_at = await database.fetchrow(SQL["lock"])
        before = [rules.Alert(**row) for row in await database.fetch(SQL["read"])]
        alerts = rules.observe_faults(before, findings, now, after)
        text = ""
        if sent_at is None or abs(now - sent_at) >= after:  # the clock may have gone back
            alerts, text = rules.announce_changes(alerts, now, after, may_end=may_end)
        if outage := await self.outages.record_check(database):
            past = f"Past fault: {outage.check}: {outage.text}\nNext step: {outage.hint}"
            text = f"{past}\n\n{text}".strip()
        if alerts != before:
            await database.execute(SQL["clear"])
            await database.executemany(SQL["store"], [astuple(alert) for alert in alerts])
        if text:
            await database.execute(SQL["add_message"], f"alert-{new_uuid()}", text)
            crashpoint(WRITTEN)
        return bool(text)

    async def _deliver(self) -> float | None:
        """Check the operator's room, and give it to the waiting messages."""
        backlog = await self.ledger.fetchrow(SQL["backlog"])
        passes = self._passes
        self._passes += 1
        is_waiting = backlog["unaddressed"] > 0
        is_search_due = passes <= PATIENT_PASSES or passes % PATIENT_PASSES == 0
        # At first, the deployment may still be opening its chats. An account always opens them.
        is_invitation_due = passes >= PATIENT_PASSES and not self.settings.has_accounts
        route = await self.room.find_route(
            may_search=is_waiting or is_search_due,
            may_invite=is_waiting or is_invitation_due,
        )

        self._homeserver_fault = None
        if isinstance(route, Unreachable | AuthFailed):
            text = f"the bridge cannot use it ({route.code})"
            self._homeserver_fault = fault(
                "homeserver", "homeserver_unreachable", text, "run corral doctor"
            )
            return self.settings.alert_after_s / CHECKS_PER_DELAY
        if not isinstance(route, Route):
            if is_waiting:
                _log.warning("an alert has no room", code=getattr(route, "code", "limited"))
            return None
        if is_waiting:
            await self.ledger.execute(SQL["address"], route.ghost, route.room_id, self.room.user)
            self.noticed()

        # A heartbeat vouches that an alert would arrive, and that messages come in.
        is_delivering = not route.problem and backlog["oldest_s"] < BACKLOG_MAX_S
        url = self.settings.heartbeat_url
        if url and is_delivering and not await is_sync_stalled(self.ledger, self.settings):
            await self.ledger.execute(SQL["prove_writable"], self.room.operator)
            await _request_heartbeat(url)
        return None


async def _request_heartbeat(url: str) -> None:
    """The URL is not logged: whoever has it can fake a heartbeat."""
    timeout = aiohttp.ClientTimeout(total=HEARTBEAT_TIMEOUT_S)
    try:
        async with open_session(timeout) as http, http.get(url) as response:
            if not response.ok:
                _log.warning("heartbeat failed", code=f"http_{response.status}")
    except (aiohttp.ClientError, TimeoutError) as error:
        cause = find_cause(error)
        _log.warning("heartbeat failed", code=cause.code if cause else type(error).__name__)
