"""Show the end of a usage limit in the asker's time zone, with the command that continues then."""

import asyncio
import contextlib
from datetime import UTC, datetime, timedelta

from corral.bridge.worker.job.context import JobRun
from corral.core.failures.texts import format_reset
from corral.core.times.recurrence import ONCE, Recurrence, RecurrenceError, find_zone, parse_whole


async def explain_reset(run: JobRun, notice: str, resets_at_ms: int) -> str:
    """Only a notice's first line is the server's own. The agent's text so far may follow it."""
    if not resets_at_ms:
        return notice
    cause, newline, rest = notice.partition("\n")
    reset = datetime.fromtimestamp(resets_at_ms / 1000, UTC)
    limits = await run.read_schedule_limits()
    local = await asyncio.to_thread(Recurrence(ONCE, limits.time_zone).format_instant, reset)
    cause = cause.replace(format_reset(reset), local)
    if run.job.may_be_retried and limits.per_user_max:
        when = await asyncio.to_thread(format_when, reset, limits.time_zone)
        cause += f"\n\nTo continue then, send `!retry {when}`."
    return cause + newline + rest


def format_when(instant: datetime, time_zone: str) -> str:
    """Use UTC if the local time would be read as another instant, as when clocks go back."""
    when = f"at {instant.astimezone(find_zone(time_zone)):%Y-%m-%d %H:%M} {time_zone}"
    with contextlib.suppress(RecurrenceError):
        _, parsed = parse_whole(when, instant - timedelta(days=1), "UTC")
        if parsed == instant:
            return when
    return f"at {format_reset(instant)}"
