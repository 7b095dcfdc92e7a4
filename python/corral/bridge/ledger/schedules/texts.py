"""The Markdown that rooms see about schedules, and the prompt that an agent gets. No I/O."""

import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final

from corral.bridge.domain import QUIET_INSTRUCTION, Reason
from corral.bridge.ledger.schedules.schedule import (
    RETENTION,
    Schedule,
    ScheduleState,
    Skip,
    SkipReason,
    Source,
    StopReason,
)
from corral.core.times.misreads import Doubt
from corral.core.times.recurrence import FORMS

LISTED_MAX: Final = 50
EXCERPT_MAX_CHARS: Final = 80
_AGENT_LEAD: Final = "Your schedule {} is due. Your reply is posted to the user."
USAGE: Final = (
    f"Write `!schedule WHEN TEXT`. WHEN is like {FORMS}. A time zone such as Europe/Berlin may "
    "follow it, and a colon may end it. `!schedule quiet WHEN TEXT` posts only when there is "
    "something to report.\n\n"
    "`!schedules` lists this room's schedules. `!schedule pause ID`, `!schedule resume ID` and "
    "`!unschedule ID` change yours."
)


def build_prompt(schedule: Schedule) -> str:
    """A person's text is sent as they wrote it. An agent's must not pass for a `!mode` command."""
    parts = [schedule.prompt or ""]
    if schedule.source == Source.AGENT:
        parts.insert(0, _AGENT_LEAD.format(schedule.schedule_id))
    if schedule.quiet:
        parts.append(QUIET_INSTRUCTION)
    return "\n\n".join(parts)


def format_created(schedule: Schedule) -> str:
    """Confirm a schedule with its rule in words, and the text that will be sent."""
    name = schedule.schedule_id
    prompt = schedule.prompt or ""
    text = f"Schedule `{name}` for {schedule.ghost}: {format_timing(schedule)}."
    text += f" `!unschedule {name}` removes it."
    lead = "It sends this text:"
    if schedule.source == Source.AGENT:
        lead = f"The agent made it for {_format_code(schedule.owner or '')}, with this text:"
    return f"{text} {lead}\n\n{_format_block(prompt)}"


def format_doubt(doubt: Doubt, command: str) -> str:
    """Offer each reading as a command to copy."""
    paragraphs = [f"Not scheduled: {doubt.problem}."]
    for reading in doubt.readings:
        paragraphs.append(f"To run it {reading.describe()}, send:")
        paragraphs.append(_format_block(f"{command} {reading.text}"))
    if doubt.hint:
        paragraphs.append(doubt.hint)
    return "\n\n".join(paragraphs)


def format_waiting(schedule: Schedule, cause: str, run_prompt: str) -> str:
    """Say that a run waits. Its text comes from the run, because a reminder's own is erased."""
    name = schedule.schedule_id
    prompt = run_prompt.removeprefix(_AGENT_LEAD.format(name))
    prompt = prompt.removesuffix(QUIET_INSTRUCTION).strip()
    text = f"Schedule `{name}` is due. {cause} It is for:"
    if schedule.source == Source.CONFIG:  # the room has never been shown its whole text
        return f"{text} {format_excerpt(replace(schedule, prompt=prompt))}"
    return f"{text}\n\n{_format_block(prompt)}"


def explain_question(asker: str) -> str:
    return (
        f"It is waiting, because {_format_code(asker)} has not answered an agent's question here "
        "yet. It runs when that request has ended."
    )


def explain_offline(schedule: Schedule) -> str:
    if schedule.state != ScheduleState.ACTIVE:
        return "Its agent is offline, so it waits. You get its reply, or a notice if it expires."
    return (
        "Its agent is offline. The schedule continues when the agent is back. Until then one run "
        "waits, and runs that expire or are skipped get no further notice."
    )


def format_resumed(schedule: Schedule) -> str:
    return f"Resumed schedule `{schedule.schedule_id}`: {format_timing(schedule)}."


def format_list(schedules: Sequence[Schedule], reader: str) -> str:
    """Only the reader's own texts are shown: they may not be allowed to read older messages."""
    if not schedules:
        return "This room has no schedules. Try `!schedule`."
    lines = ["Schedules in this room:"]
    for schedule in schedules[:LISTED_MAX]:
        owner = _format_code(schedule.owner) if schedule.owner else "the operator"
        line = f"- `{schedule.schedule_id}` of {owner} for {schedule.ghost}: "
        line += format_timing(schedule)
        if schedule.skips:
            line += f"; {schedule.skips} skipped"
        if schedule.failures:
            line += f"; {schedule.failures} failed in a row"
        if schedule.owner == reader:
            line += f": {format_excerpt(schedule)}"
        lines.append(line)
    if len(schedules) > LISTED_MAX:
        lines.append(f"- and {len(schedules) - LISTED_MAX} more")
    return "\n".join(lines)


def format_missed(schedule: Schedule, skip: Skip, *, is_restored: bool = False) -> str:
    first = schedule.recurrence.format_instant(skip.first_at)
    last = schedule.recurrence.format_instant(skip.last_at)
    runs = f"its run at {first}" if first == last else f"{skip.instants} runs ({first} to {last})"
    why = f"missed {runs}: the bridge was down or busy."
    if is_restored:
        why = f"has no record of {runs}, which may have run: the bridge was restored from a backup."
    elif skip.reason is SkipReason.OVERLAP:
        why = f"skipped {runs}: the previous one had not ended. This is reported once a day."
    return f"Schedule `{schedule.schedule_id}` {why} It was for: {format_excerpt(schedule)}"


def format_paused(schedule: Schedule) -> str:
    name = schedule.schedule_id
    why = ""
    if schedule.reason == StopReason.FAILURES:
        why = f" after {schedule.failures} failed runs in a row"
    elif schedule.reason == StopReason.NO_ACCESS:
        why = " because its owner has no access here"
    how = _explain_resuming(schedule)
    return f"Schedule `{name}` is paused{why}. {how} It is for: {format_excerpt(schedule)}"


def format_moved(schedule: Schedule, *, may_quote: bool) -> str:
    text = f"Schedule `{schedule.schedule_id}` has moved here from a chat that you left"
    text += f": {format_timing(schedule)}."
    if schedule.last_reason == Reason.OWNER_WITHOUT_ACCESS:
        text += " It did not run when it was last due."
    if schedule.state == ScheduleState.PAUSED:
        text += f" {_explain_resuming(schedule)}"
    return f"{text} It is for: {format_excerpt(schedule)}" if may_quote else text


def format_left_behind(schedule: Schedule, due_at: datetime) -> str:
    """The text of a schedule that has ended is erased."""
    instant = schedule.recurrence.format_instant(due_at)
    return (
        f"Schedule `{schedule.schedule_id}` was due at {instant} in a chat that you left, and did "
        "not run. Set it again here if you still need it."
    )


def _explain_resuming(schedule: Schedule) -> str:
    name = schedule.schedule_id
    how = f"Its owner can send `!schedule resume {name}`"
    if schedule.reason == StopReason.ROOM_ADMIN:
        how = f"An admin of this room can send `!schedule resume {name}`"
    elif schedule.owner is None or schedule.paused_by_operator:
        how = f"The operator can run `a2a-bridge schedules resume {name}`"
    # A paused schedule is purged after `RETENTION`, unless the configuration declares it.
    limit = "" if schedule.source == Source.CONFIG else f" within {RETENTION.days} days"
    return f"{how}{limit}."


def format_timing(schedule: Schedule) -> str:
    rule = schedule.recurrence.describe()
    if schedule.quiet:
        rule += ", quiet"
    if schedule.state != ScheduleState.ACTIVE or schedule.next_at is None:
        return f"{rule}, {schedule.state}"
    return f"{rule}, next run {schedule.recurrence.format_instant(schedule.next_at)}"


def format_excerpt(schedule: Schedule) -> str:
    text = " ".join((schedule.prompt or "").split())
    if len(text) > EXCERPT_MAX_CHARS:
        text = text[:EXCERPT_MAX_CHARS] + "…"
    return _format_code(text)


def _format_block(text: str) -> str:
    """The fence is longer than any run of backticks in the text, which therefore cannot end it."""
    longest = max((len(run) for run in re.findall("`+", text)), default=0)
    fence = "`" * max(3, longest + 1)
    return f"{fence}\n{text}\n{fence}"


def _format_code(text: str) -> str:
    return "`" + text.replace("`", "'") + "`"
