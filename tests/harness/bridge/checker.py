"""Invariants of the ledger, the agent and the rooms that must hold after any kills."""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from corral.bridge.domain import CONTROL_TERMINAL, RETRYABLE, TERMINAL_STATE_OF, Reason, State
from corral.bridge.incoming import Mention
from corral.bridge.ports import TaskState
from corral.bridge.worker.posts.endings import name_outcome
from tests.harness.bridge.peers import Event, StubPeers

BESIDE = ("QUESTION ", "PROGRESS ", "ARTIFACT ")
ENDINGS = frozenset(map(name_outcome, Reason))
# Any other is answered.
OUTCOMES = {
    "fail": Reason.TASK_FAILED,
    "lost": Reason.CALL_UNCERTAIN,
    "huge": Reason.RESULT_TOO_LARGE,
}
# The user cancels at once, midway or too late.
CANCELLED = frozenset({Reason.ANSWERED, Reason.TASK_CANCELED, Reason.CANCELED})
# Always possible: the worker was killed during a call, or the room's queue was full.
# `check_turns` judges a refused retry.
AT_ANY_TIME = frozenset({Reason.CALL_UNCERTAIN, Reason.ROOM_QUEUE_FULL, Reason.NOTHING_TO_RETRY})
ANSWER = "blue"  # to every question
UNDELIVERED = Reason.ANSWER_NOT_DELIVERED.value


def told_once(event: Event) -> bool:
    """Whether an event is a mention's final message, or the placeholder edited into it."""
    return not _is_side_message(event) and "edits" not in event.content


def told(peers: StubPeers) -> Counter[str]:
    """Count the final messages of each mention."""
    closed = {e.content["edits"] for e in peers.rooms.events if _names_outcome(e)}
    events = [e for e in peers.rooms.events if e.event_id not in closed]
    return Counter(str(e.content["reply_to"]) for e in events if told_once(e))


def _names_outcome(event: Event) -> bool:
    """Whether an event is the last edit of a placeholder whose result is another message."""
    return "edits" in event.content and event.text in ENDINGS


def finished(peers: StubPeers) -> set[str]:
    """The mentions that have their final reply or notice. A placeholder is neither."""
    return {
        e.content["reply_to"]
        for e in peers.rooms.events
        if not (_is_side_message(e) or e.text == "PLACEHOLDER" or e.content.get("corral.partial"))
    }


def check_invariants(peers, rows, controls):
    """Nothing is sent, executed or posted twice, and no content, open control or pin remains."""
    errors = [
        f"{row['event_id']}: content is left"
        for row in rows
        if any(row[column] is not None for column in ("prompt", "result", "artifacts"))
    ]
    errors += [
        f"control {control['kind']} is {control['state']}, payload {control['payload']!r}"
        for control in controls
        if control["state"] not in CONTROL_TERMINAL or control["payload"] is not None
    ]
    for what, calls in (("left", peers.agent.sends), ("begun", peers.agent.begun)):
        counts = Counter(call.message_id for call in calls)
        errors += [f"{name[:8]} {what} {n} times" for name, n in counts.items() if n > 1]
    counts = Counter(peers.agent.cancels)
    errors += [f"{task} was cancelled {n} times" for task, n in counts.items() if n > 1]
    for kind in ("QUESTION", "PROGRESS"):
        posted = sum(event.text.startswith(kind) for event in peers.rooms.events)
        planned = sum(control["kind"] == kind.lower() for control in controls)
        if posted > planned:
            errors.append(f"{posted} events for {planned} controls: {kind}")
    return errors + [f"{room} has a pin still" for room, pins in peers.rooms.pinned.items() if pins]


def check_turns(mentions, edits, too_late, peers, rows):
    """Check edits, merges and retries. Returns the errors, and the turns with their rows.

    `edits` maps events to their new texts, and `too_late` has those whose edit got a notice.
    """
    errors, by_job = [], {row["job_id"]: row for row in rows}
    turns = {
        asked.event_id: replace(asked, text=edits[asked.event_id])
        if asked.event_id in edits.keys() - too_late
        else replace(asked)
        for asked in mentions
    }
    retries = defaultdict(list)
    for row in rows:
        name, head = row["event_id"], by_job.get(row["merged_into"])
        if name in turns and turns[name].retry_of:
            retries[turns[name].retry_of].append(row["reason"])
        if row["reason"] == Reason.MERGED:
            if not head or head["room_id"] != row["room_id"] or head["seq"] > row["seq"]:
                errors.append(f"{name} was merged into no earlier job of its room")
            else:
                turns[head["event_id"]].text += "\n\n" + turns.pop(name).text
    for job_id, reasons in retries.items():
        admitted = [reason for reason in reasons if reason != Reason.ROOM_QUEUE_FULL]
        ran = len(admitted) - admitted.count(Reason.NOTHING_TO_RETRY)
        if ran != (bool(admitted) and by_job[job_id]["reason"] in RETRYABLE):
            errors.append(f"{by_job[job_id]['event_id']} was retried {ran} times")
    prompts = {call.message_id: call.text for call in peers.agent.begun}
    errors += [
        f"{row['event_id']} ran as {prompt!r}, not {turns[row['event_id']].text!r}"
        for row in rows
        if (prompt := prompts.get(row["a2a_message_id"])) and row["event_id"] in turns
        if prompt != turns[row["event_id"]].text
    ]
    return errors, list(turns.values()), [row for row in rows if row["reason"] != Reason.MERGED]


def violations(
    mentions: Sequence[Mention],
    cancelled: frozenset[str],
    peers: StubPeers,
    rows: Sequence[Any],
    controls: Sequence[Any],
) -> list[str]:
    """Return all violations. `cancelled` holds the events that a user tried to cancel."""
    rows = [row for row in rows if row["reason"] != UNDELIVERED]
    errors = check_invariants(peers, rows, controls) + _check_answers(peers, rows, controls)
    by_event = {mention.event_id: mention for mention in mentions}
    if sorted(row["event_id"] for row in rows) != sorted(by_event):
        errors.append("jobs and mentions differ")
    for row in rows:
        text = by_event[row["event_id"]].text if row["event_id"] in by_event else ""
        # Cancelling a thread's root also cancels the requests in that thread.
        is_named = row["event_id"] in cancelled or row["thread_root"] in cancelled
        errors += _check_outcome(row, text, canceled=is_named)
        if row["event_id"] in cancelled:
            errors += _check_cancel(row, text, peers, controls)
    return errors + _check_order(peers, rows) + _check_replies(peers, rows, by_event)


def _check_answers(peers: StubPeers, rows: Sequence[Any], controls: Sequence[Any]) -> list[str]:
    """Each answer is applied to its own question or gets a notice. No question is repeated,
    except after an answer whose outcome is unknown."""
    errors = []
    events = peers.rooms.events
    notices = Counter(e.content["reply_to"] for e in events if e.text.endswith(UNDELIVERED))
    begun = {one.message_id for one in peers.agent.begun}
    answers = [control for control in controls if control["kind"] == "continuation"]
    for answer in answers:
        outcomes = notices[answer["source_event"]] + (answer["message_id"] in begun)
        if outcomes > 1 or (not outcomes and answer["state"] != "ambiguous"):
            errors.append(f"answer {answer['source_event']} has {outcomes} outcomes")
    posted = Counter(e.content["reply_to"] for e in events if e.text.startswith("QUESTION "))
    unknown = Counter(answer["job_id"] for answer in answers if answer["state"] == "ambiguous")
    by_message = {row["a2a_message_id"]: row for row in rows}
    for task in peers.agent.tasks.values():
        if (row := by_message.get(task.submission.message_id)) is None:
            continue
        count = posted[row["event_id"]]
        if not task.answers <= count <= max(task.questions, 1) + unknown[row["job_id"]]:
            errors.append(f"{row['event_id']}: {count} questions for {task.answers} answers")
        named = [one.question_id for one in peers.agent.begun if one.task_id == task.task_id]
        if named != [f"q{number + 1}" for number in range(len(named))]:
            errors.append(f"{row['event_id']}: answers were bound to {named}")
    return errors


def _check_outcome(row: Any, text: str, *, canceled: bool) -> list[str]:
    name, reason = row["event_id"], Reason(row["reason"])
    expected = OUTCOMES.get(text.partition(" ")[0], Reason.ANSWERED)
    allowed = CANCELLED if canceled else {expected}
    errors = []
    if reason not in allowed | AT_ANY_TIME:
        errors.append(f"{name} ({text}) ended {reason.value}")
    if State(row["state"]) is not TERMINAL_STATE_OF[reason]:
        errors.append(f"{name} is {row['state']} for {reason.value}")
    return errors


def _check_cancel(row, text, peers, controls):
    """The room and the agent agree on a cancellation. A quiz is cancelled while it waits for an
    answer, so that must succeed unless a kill interrupted the call."""
    name, reason = row["event_id"], Reason(row["reason"])
    states = [
        task.state
        for task in peers.agent.tasks.values()
        if task.submission.message_id == row["a2a_message_id"]
    ]
    interrupted = any(
        (control["kind"], control["state"]) == ("cancel", "ambiguous")
        and control["job_id"] == row["job_id"]
        for control in controls
    )
    was_asked = any(event.content["reply_to"] == name for event in peers.rooms.questions())
    is_idle = states in ([TaskState.CANCELED], [TaskState.INPUT_REQUIRED])
    if interrupted and was_asked and is_idle and reason is Reason.CANCELED:
        return []  # the question is closed, whether or not the call reached the agent
    if (TaskState.CANCELED in states) != (reason is Reason.TASK_CANCELED):
        return [f"{name} ended {reason.value}, and its task is {' '.join(states) or 'missing'}"]
    if reason is Reason.CANCELED and states:
        return [f"{name} was started, though the room was told that it was not"]
    lost = text.startswith("quiz") and reason is Reason.ANSWERED and not interrupted
    return [f"{name}: its cancellation was lost"] if lost else []


def _check_order(peers: StubPeers, rows: Sequence[Any]) -> list[str]:
    """Each room's mentions ran in order."""
    errors = []
    numbers = {row["a2a_message_id"]: (row["room_id"], row["seq"]) for row in rows}
    last: dict[str, int] = {}
    for one in peers.agent.begun:
        if one.task_id is not None:  # an answer to a question
            continue
        room, number = numbers.get(one.message_id, ("", 0))
        if number < last.get(room, 0):
            errors.append(f"order in {room}: {number} after {last[room]}")
        last[room] = number
        if not number:
            errors.append(f"{one.message_id[:8]} was invented")
    return errors


def _check_replies(peers, rows, by_event):
    """Each mention has exactly one final reply or notice."""
    events, count = peers.rooms.events, told(peers)
    errors = [f"{name} was told {count[name]} times" for name in by_event if count[name] != 1]
    errors += [f"{name} was told, and nobody asked" for name in count if name not in by_event]
    shown = {str(e.content.get("edits", e.event_id)): e for e in events}
    errors += [
        f"{event.content['reply_to']} has a placeholder still"
        for event in shown.values()
        if event.text == "PLACEHOLDER" or event.content.get("corral.partial")
        if not _names_outcome(event)
    ]
    texts = {str(e.content["reply_to"]): e.text for e in shown.values() if not _is_side_message(e)}
    for row in rows:
        mention = by_event.get(row["event_id"])
        if mention is not None and row["reason"] == Reason.ANSWERED.value:
            wanted = answer_to(mention.text)
            if texts.get(row["event_id"]) != wanted:
                errors.append(
                    f"{row['event_id']} got {texts.get(row['event_id'])!r}, not {wanted!r}"
                )
    return errors


def _is_side_message(event: Event) -> bool:
    return event.text.startswith((*BESIDE, f"NOTICE {UNDELIVERED}"))


def answer_to(text: str) -> str:
    """The expected reply if the agent completes the command."""
    word, _, rest = text.partition(" ")
    match word:
        case "reply":
            return rest
        case "ask" | "show":
            return f"{rest}: {ANSWER}"
        case "slow" | "quiz":
            number, _, said = rest.partition(" ")
            return said + f": {ANSWER}" * (int(number) if word == "quiz" else 1)
    return rest.partition(" ")[2]
