"""Poll each project that has an `issue_label`, and send its events to the bridge."""

import asyncio
import contextlib
import json
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core import codec, logs
from corral.core.crashpoints import crashpoint, register
from corral.core.diagnosis.findings import Finding
from corral.core.ids import hex_id
from corral.core.issue_labels import is_same_label
from corral.core.wire.issues import LabelEvent
from corral.core.wire.run_facts import RunFacts
from corral.runner.follow.labels import rules
from corral.runner.follow.labels.rules import Event, Findings, LabelRecord, LabelRequest
from corral.runner.follow.poll_failures import PollFailures
from corral.runner.follow.poll_messages import PollRequest, PollResult
from corral.runner.follow.poller import (
    CHILD_TIMEOUT_S,
    CUT_SHORT_INTERVAL_S,
    READING_REQUESTS,
    PollerContext,
    charge_poll,
)
from corral.runner.follow.snapshots import parse_time_ms
from corral.runner.forge.child_calls import ChildFailure, call_child
from corral.runner.forge.setup.identity import identify_repository
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.messages import Late, RunOutcome, RunResult
from corral.runner.storage import directories
from corral.runner.storage.spool import Spool
from corral.runner.tasks import report_errors

INTERVAL_S = 60.0
SPOOLED: Final = register("follow.label.spooled", "a label's event is queued, but not recorded")

_log = logs.get("cowboy.runner")


class LabelPoller:
    """The loops that poll for labelled issues. `directory` has one record for each project."""

    def __init__(self, directory: Path, context: PollerContext, spool: Spool) -> None:
        self._directory = directory
        self._context = context
        self._spool = spool
        plan = context.plan
        labelled = [name for name in plan.forges if plan.projects.get(name, {}).get("issue_label")]
        self._failures = {name: PollFailures(name) for name in labelled if plan.late_output}

    def start(self) -> list[asyncio.Task[None]]:
        """Start the loops, and forget the other projects: their labels are old if they return."""
        kept = set(map(self._locate, self._failures))
        with contextlib.suppress(OSError):
            for path in set(self._directory.glob("*.json")) - kept:
                path.unlink()
        loops = map(self._keep_polling, self._failures)
        return [report_errors(asyncio.create_task(loop)) for loop in loops]

    def list_faults(self) -> list[Finding]:
        faults = []
        for project, failures in self._failures.items():
            faults += failures.list_faults(f"labelled issues of {project}")
        return faults

    def record_miss(self, project: str, number: int) -> None:
        """Record that a task has found its issue without the label. Raises `OSError`.

        The label may be back before the next poll, which would then see no change.
        """
        if project in self._failures:
            directories.write_durably(self._locate(project).with_suffix(f".{number}.missed"), b"")

    def _forget_missed(self, project: str, record: LabelRecord) -> LabelRecord:
        """Return the record without those issues, so that they are read anew. Raises `OSError`."""
        files = list(self._directory.glob(f"{self._locate(project).stem}.*.missed"))
        missed = {file.name.split(".")[1] for file in files}
        if missed & record.marks.keys():
            marks = {key: mark for key, mark in record.marks.items() if key not in missed}
            record = replace(record, marks=marks)
            self._write_record(project, record)
        for file in files:
            file.unlink()
        return record

    async def _keep_polling(self, project: str) -> None:
        while True:
            is_behind = await self.poll(project)
            await asyncio.sleep(min(CUT_SHORT_INTERVAL_S, INTERVAL_S) if is_behind else INTERVAL_S)

    async def poll(self, project: str) -> bool:
        """Poll once and send the events. Return whether the budget has left something unread."""
        route = self._context.plan.forges[project]
        if not route["token"]:  # the runner's own check reports that
            return False
        try:
            record = self._forget_missed(project, self._read_record(project, route))
            async with self._context.budgets.reserve(route, READING_REQUESTS) as may_poll:
                if not may_poll:
                    return False
                result, findings = await self._run_child(route, record)
            self._apply(project, record, findings)
        except OSError as error:  # the next poll finds the same
            result = PollResult(error=f"its labels cannot be recorded: {error.strerror}")
        has_failed = bool(result.error or result.refusal or result.is_rate_limited)
        if has_failed:
            self._failures[project].record_poll(result)
        else:
            self._failures[project] = PollFailures(project)
        return not (result.is_complete or has_failed)

    async def _run_child(
        self, route: ForgeRoute, record: LabelRecord
    ) -> tuple[PollResult, Findings]:
        budgets = self._context.budgets
        budget = budgets.read(route)
        cache = str(budgets.response_cache)
        request = PollRequest(
            route, [], int(budget.level), quotas=budget.quotas, response_cache=cache
        )
        output = await call_child(
            self._context.git,
            f"{__package__}.poll_main",
            LabelRequest(request, record),
            tuple[PollResult, Findings],
            CHILD_TIMEOUT_S,
        )
        result, findings = (output, Findings()) if isinstance(output, ChildFailure) else output
        return charge_poll(budgets, request, result), findings

    def _apply(self, project: str, stored: LabelRecord, findings: Findings) -> None:
        """Send the events of a poll, and then record them. Raises `OSError`."""
        if not findings.time:
            return
        if not stored.since:  # first, because the notice's id depends on it
            stored = replace(stored, since=findings.time, old=findings.listed)
            self._write_record(project, stored)
        record = replace(stored, is_announced=True)
        events = []
        if stored.old and not stored.is_announced:
            events.append(rules.announce_old(stored, project))
        for reading in findings.readings:
            record, caused = rules.apply_reading(record, reading, project)
            events += caused
        for event in events:
            if not self._send(project, record.repository, event):
                return
            crashpoint(SPOOLED)
        if record != stored:
            self._write_record(project, record)

    def _send(self, project: str, repository: str, event: Event) -> bool:
        """Queue an event for the bridge, and return whether it is on disk."""
        turn = self._spool.new_id()
        label_event = LabelEvent(
            id=hex_id("cowboy/label-event/1", repository, str(event.number), event.key, event.kind),
            kind=event.kind,
            project=project,
            repository=repository,
            number=event.number,
            has_comments=bool(self._context.plan.projects[project].get("forge_comments")),
            owner=self._context.plan.projects[project].get("issue_owner", ""),
            handed_over_s=parse_time_ms(event.time) // 1000 if event.time else 0,
            sighting=turn if event.may_recur else "",
            title=event.title,
        )
        facts = RunFacts(label_event=label_event).to_json()
        text = event.text or f"Issue {event.number}: its label was {event.kind}."
        result = RunResult(RunOutcome.COMPLETED, text.encode(), "", went=True, facts=facts)
        _log.info("label_event", number=event.number, kind=event.kind, turn_id=turn)
        late = Late(turn, result, after="", after_attempt=0, sender=None, channel=None, thread=None)
        return self._spool.add(late)

    def _read_record(self, project: str, route: ForgeRoute) -> LabelRecord:
        """Return the stored record, or a new one, for which every label so far is old.

        Raises `OSError`.
        """
        label = self._context.plan.projects[project]["issue_label"]
        new = LabelRecord(label, identify_repository(route))
        try:
            stored = codec.convert(json.loads(self._locate(project).read_bytes()), LabelRecord)
        except FileNotFoundError, ValueError:
            return new
        is_same = stored.repository == new.repository and is_same_label(stored.label, label)
        return stored if is_same else new

    def _write_record(self, project: str, record: LabelRecord) -> None:
        content = json.dumps(codec.to_json(record)).encode()
        directories.write_durably(self._locate(project), content)

    def _locate(self, project: str) -> Path:
        return self._directory / f"{hex_id('cowboy/label-record/1', project, length=16)}.json"
