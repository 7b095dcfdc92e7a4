"""Run the doctor's slower checks inside the bridge, over the connections that it already has.

Each probe has its own loop, so that a server that hangs delays no other. It runs once in
`alert_after_s`, at least once a minute, and more often while it finds a fault that may pass.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial

from corral.bridge import periodic
from corral.bridge.account.doctor import read_accounts
from corral.bridge.account.service import AccountIntake
from corral.bridge.alerts import neighbours, rules
from corral.bridge.diagnosis import checks
from corral.bridge.diagnosis.ledger_facts import read_facts
from corral.bridge.ledger.database import Ledger, Target
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.scheduler.doctor import read_schedules
from corral.bridge.settings import BridgeSettings
from corral.bridge.webhooks.doctor import check_hook
from corral.bridge.webhooks.store import SQL as WEBHOOK_SQL
from corral.core import files
from corral.core.diagnosis.fault_kinds import find_kind, is_alerting
from corral.core.diagnosis.findings import Finding, Level, fault
from corral.core.ids import new_uuid

Probe = Callable[[], Awaitable[list[Finding]]]

# An account reports its own file when it needs it.
_SECRET_FILES = ("token_file", "api_key_file", "oauth_client_secret_file")


@dataclass
class Probes:
    """`list_problems` returns the codes of what keeps failing in the bridge's intake."""

    settings: BridgeSettings
    target: Target
    ledger: Ledger
    client: MatrixRooms
    directory: RoomDirectory
    list_problems: Callable[[], Iterable[str]]
    accounts: AccountIntake | None = None
    _results: dict[Probe, list[Finding] | None] = field(default_factory=dict)

    @property
    def have_run(self) -> bool:
        return bool(self._results) and None not in self._results.values()

    @property
    def _interval_s(self) -> float:
        return min(self.settings.alert_after_s, rules.INTERVAL_MAX_S)

    def list_faults(self) -> list[Finding]:
        findings = list(checks.check_intake(self.list_problems()))
        for result in self._results.values():
            findings += result or []
        return findings

    async def run(self, active: asyncio.Event) -> None:
        """Probe while `active` is set, until cancelled."""
        settings = self.settings
        probes: list[Probe] = [self._check_ledger, self._check_hooks]
        probes.append(partial(asyncio.to_thread, _check_secret_files, settings))
        probes += [daemon.check for daemon in await asyncio.to_thread(neighbours.list_daemons)]
        for socket in neighbours.list_gateways(settings):
            probes.append(partial(neighbours.check_gateway, socket))
        if not settings.has_accounts:
            probes.append(self._check_delivery)
        if settings.encryption:
            probes.append(self._check_encryption)
        self._results = dict.fromkeys(probes)
        async with asyncio.TaskGroup() as group:
            for probe in probes:
                action = partial(self._run_probe, probe)
                group.create_task(periodic.repeat(action, self._interval_s, active=active))

    async def _run_probe(self, probe: Probe) -> float | None:
        """Store the probe's faults. Return a shorter delay while one of them may pass."""
        findings = await periodic.run_and_log_errors(probe)
        if findings is None:  # the probe itself failed, so its earlier faults stand
            findings = self._results[probe] or []
        findings = [finding for finding in findings if is_alerting(finding)]
        self._results[probe] = findings
        if any(find_kind(finding.code).must_last for finding in findings):
            return self._interval_s / rules.CHECKS_PER_DELAY
        return None

    async def _check_ledger(self) -> list[Finding]:
        settings = self.settings
        if self.accounts:
            await self.accounts.wait_until_tried()
        async with self.ledger.connection() as database:
            facts = await read_facts(database, self.target)
            findings = await read_schedules(database, settings.schedules)
            if settings.has_accounts:
                findings += await read_accounts(database, settings)
        findings += checks.check_ledger(
            facts,
            room_capacity=settings.room_queue_capacity,
            capacity=settings.global_queue_capacity,
        )
        # The watch reports unresolved jobs by agent.
        return [finding for finding in findings if finding.code != "jobs_unresolved"]

    async def _check_hooks(self) -> list[Finding]:
        if not self.settings.webhooks:
            return []
        rows = await self.ledger.fetch(WEBHOOK_SQL["read_rooms"])
        known = {row["name"]: row["room_id"] for row in rows}
        check = partial(check_hook, self.settings, self.client, self.directory)
        findings = [await check(name, known.get(name, "")) for name in self.settings.webhooks]
        return [finding for finding in findings if finding]

    async def _check_delivery(self) -> list[Finding]:
        """Any other error of the ping is the homeserver's own, which the watch reports."""
        code = getattr(await self.client.ping(new_uuid()), "code", "")
        return list(checks.check_ping(code)) if code in checks.PING_FAULTS else []

    async def _check_encryption(self) -> list[Finding]:
        """The devices take several requests, so they are checked only when decryption fails."""
        from corral.bridge.encryption import doctor

        queue = await doctor.check_queue(self.ledger, self.settings)
        findings = [queue, *await doctor.check_identities(self.ledger, self.settings)]
        if queue.level is not Level.OK:
            findings += await doctor.check_encryption(self.settings, self.target)
        return findings


def _check_secret_files(settings: BridgeSettings) -> list[Finding]:
    """Find the agents that the bridge cannot call, before a request needs them. Blocks."""
    findings = []
    for name, agent in settings.agents.items():
        for key in _SECRET_FILES:
            try:
                if path := getattr(agent, key):
                    files.read_secret(path)
            except files.FileError as error:
                check = f"agent {name}: {key}"
                findings.append(fault(check, "prerequisite_missing", error.message, error.hint))
    return findings
