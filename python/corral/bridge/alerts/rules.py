"""Decide which faults to announce, and word the message. No I/O.

Every delay is a multiple of `after`, the setting `alert_after_s`:

- A fault that can pass by itself must last that long before it is announced.
- A fault has ended once it has been absent for that long. Each relapse makes that wait four times
  as long, so a fault that keeps returning stays one alert.
- Two messages are that far apart. What happens in between goes into the next one.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final

from corral.core.diagnosis.fault_kinds import find_kind, is_alerting
from corral.core.diagnosis.findings import BRIEF_FAULT_S, Finding

CHECKS_PER_DELAY: Final = 4
INTERVAL_MAX_S: Final = BRIEF_FAULT_S / 3  # a probe and then a check must see such a fault
BACKOFF_FACTOR: Final = 4
RELAPSES_MAX: Final = 4  # by default, an end is then announced after about four hours
REMEMBERED_FOR: Final = timedelta(hours=24)  # a fault that returns within this time is a relapse
LISTED_MAX: Final = 10


class State(StrEnum):
    SEEN = "seen"  # it may pass by itself
    DUE = "due"  # the next message announces it
    OPEN = "open"
    ENDED = "ended"  # kept to recognise a relapse


@dataclass(frozen=True, slots=True)
class Alert:
    """A fault, identified by `subject` and `code`. It was found at `first_at` and `last_at`."""

    subject: str
    code: str
    text: str
    hint: str
    first_at: datetime
    last_at: datetime
    state: State = State.SEEN
    relapses: int = 0


def observe_faults(
    alerts: Iterable[Alert], faults: Iterable[Finding], now: datetime, after: timedelta
) -> list[Alert]:
    """Return the alerts after a check that found `faults`."""
    known = {(alert.subject, alert.code): alert for alert in alerts if _is_remembered(alert, now)}
    current = {(fault.check, fault.code): fault for fault in faults if is_alerting(fault)}
    for key, alert in known.items():
        if key not in current and alert.state == State.SEEN:
            # It passed unannounced, so it is no relapse. A first occurrence is dropped below.
            known[key] = replace(alert, state=State.ENDED, relapses=alert.relapses - 1)
    for key, fault in current.items():
        known[key] = _observe_fault(known.get(key), fault, now, after)
    return [alert for alert in known.values() if alert.relapses >= 0]


def _observe_fault(alert: Alert | None, fault: Finding, now: datetime, after: timedelta) -> Alert:
    if alert is None or alert.state == State.ENDED:
        relapses = 0 if alert is None else min(alert.relapses + 1, RELAPSES_MAX)
        alert = Alert(
            fault.check,
            fault.code,
            fault.text,
            fault.hint,
            first_at=now,
            last_at=now,
            relapses=relapses,
        )
    has_lasted = not find_kind(fault.code).must_last or now - alert.first_at >= after
    state = State.DUE if alert.state == State.SEEN and has_lasted else alert.state
    return replace(alert, text=fault.text, hint=fault.hint, last_at=now, state=state)


def _is_remembered(alert: Alert, now: datetime) -> bool:
    return alert.state != State.ENDED or now - alert.last_at < REMEMBERED_FOR


def _has_ended(alert: Alert, now: datetime, after: timedelta) -> bool:
    if alert.state != State.OPEN:
        return False
    absence_min: timedelta = after * BACKOFF_FACTOR**alert.relapses
    return now - alert.last_at >= absence_min


def announce_changes(
    alerts: Sequence[Alert], now: datetime, after: timedelta, *, may_end: bool = True
) -> tuple[list[Alert], str]:
    """Return the alerts after the next message, and its text. That is empty if there is no news."""
    begun = [alert for alert in alerts if alert.state == State.DUE]
    ended = [alert for alert in alerts if may_end and _has_ended(alert, now, after)]
    states = dict.fromkeys(begun, State.OPEN) | dict.fromkeys(ended, State.ENDED)
    paragraphs = [
        f"Fault: {alert.subject}: {alert.text}\nNext step: {alert.hint}" for alert in begun
    ]
    paragraphs += [f"Resolved: {alert.subject}\nIt was: {alert.text}" for alert in ended]
    more = len(paragraphs) - LISTED_MAX
    if more > 0:
        paragraphs[LISTED_MAX:] = [f"There are {more} more changes. See corral doctor."]
    announced = [replace(alert, state=states.get(alert, alert.state)) for alert in alerts]
    return announced, "\n\n".join(paragraphs)
