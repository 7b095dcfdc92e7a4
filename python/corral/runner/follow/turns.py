"""Start a follow-up turn when its job reaches the runner, unless nothing is left to fix.

Time passes between an event and its job, so the pull request is judged again.
"""

import contextlib
import os
from dataclasses import replace
from typing import Final, NamedTuple

from corral.core.crashpoints import crashpoint, register
from corral.core.text import join_paragraphs
from corral.core.wire.pulls import is_audience
from corral.runner.follow import event_rules, texts
from corral.runner.follow.record_store import RecordStore
from corral.runner.follow.records import PullRecord
from corral.runner.projects.lineage import Holding, Lineage
from corral.runner.protocol.forge_route import FollowUp
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

STARTED: Final = register("follow.turn.started", "a turn is counted, and its prompt is not sent")
RETURNED: Final = register("follow.turn.returned", "a job's conditions are unreported again")


class TurnDecision(NamedTuple):
    """What to do with a request: send `prompt` to the agent, or answer `reply` without the agent.

    Only one of the two is set.
    """

    prompt: bytes = b""
    reply: str = ""


def is_valid_follow_up(record: PullRecord, request: PrepareRequest) -> bool:
    """Whether a request that claims to be Corral's job to fix this pull request may run.

    It must name one of the record's turn events, and come from the same client. Its chat must still
    have the pull request's home, which changes if somebody joins a private chat.
    """
    origin = request.origin
    address = record.address
    if address.client and origin.client and address.client != origin.client:
        return False
    if origin.pull_event not in record.turn_events:
        return False
    return is_audience(address.audience, origin.people)


def format_refusal(request: PrepareRequest) -> str:
    """Return the reply to a job to fix a pull request, when that job will not run.

    That is normally the quiet reply, which posts nothing. An automatic retry gets an explanation,
    because the chat expects it to continue.
    """
    return texts.NOT_CONTINUED if request.origin.start_by_ms else QUIET_REPLY


def prepare_conversation(channel: Channel, record: PullRecord) -> None:
    """Set up the conversation in which the agent fixes a pull request, on its branch.

    A repeat changes nothing. Raises `OSError`.
    """
    # Check both: release 0.9 expires the project's record, and leaves the follow-up's.
    if channel.has_record(records.FOLLOW_UP) and channel.has_record(records.PROJECT):
        return
    channel.create()
    Lineage(channel, "").write_holding(
        record.project, Holding(channel.directory.name, record.branch)
    )
    project = records.Project(name=record.project, shared="")
    channel.write_record(records.PROJECT, project, flush=True)
    fields = FollowUp(number=record.number, branch=record.branch)
    channel.write_record(records.FOLLOW_UP, fields, flush=True)


def build_retry_prompt(record: PullRecord, request: PrepareRequest) -> bytes:
    """Return the prompt that retries an interrupted turn to fix a pull request.

    It repeats the original instructions, because the model may never have got them.
    """
    prompt = texts.format_prompt(record, record.turn_events[request.origin.pull_event])
    return os.fsencode(join_paragraphs(os.fsdecode(request.prompt), prompt))


def start_turn(store: RecordStore, record: PullRecord, event: str) -> bytes:
    """Record that the agent starts to fix a pull request, and return the prompt for that.

    `event` is the id of the event that asked for the turn. `record` must be freshly polled. If
    its state no longer allows a turn, the event is given up and the prompt is empty. Raises
    `OSError`.
    """
    released = _without_event(record, event)
    unreported = event_rules.list_unreported(released)
    conditions = [one for one in record.turn_events[event] if one in unreported]
    pending = event_rules.choose_turn_or_notice(released, conditions, may_fix=True)
    if not pending.starts_turn:
        release_event(store, record, event)
        return b""
    record = replace(
        record,
        reported=[*released.reported, *pending.conditions],
        turn_events={**record.turn_events, event: pending.conditions},
        started_events=[
            one for one in record.turn_events if one in record.started_events or one == event
        ],
        turn_count=record.turn_count + 1,
    )
    store.save(record)
    crashpoint(STARTED)
    return texts.format_prompt(record, pending.conditions).encode()


def offer_reply(channel: Channel, event: str, prompt: bytes, *, is_allowed: bool) -> TurnDecision:
    """Decide for the prompt. If that is allowed, its turn may use `cowboy pr comment`."""
    if is_allowed:
        with contextlib.suppress(OSError):  # the turn is counted, so it goes on without
            channel.write_record(records.REPLYING_TURN, event, flush=True)
            prompt += f"\n\n{texts.REPLY_OFFER}".encode()
    return TurnDecision(prompt=prompt)


def release_event(store: RecordStore, record: PullRecord, event: str) -> None:
    """Give up a planned turn to fix a pull request, so that its problems are reported anew.

    `event` is the id of the event that asked for the turn. Raises `OSError`.
    """
    store.save(_without_event(record, event))
    crashpoint(RETURNED)


def _without_event(record: PullRecord, event: str) -> PullRecord:
    """Return the record without this planned turn, whose problems are unreported again.

    A problem that a later event also has stays reported: it has ended and returned since.
    """
    events = list(record.turn_events)
    released = set(record.turn_events[event])
    for later in events[events.index(event) + 1 :]:
        released -= set(record.turn_events[later])
    return replace(
        record,
        reported=[condition for condition in record.reported if condition not in released],
        turn_events={other: record.turn_events[other] for other in events if other != event},
        last_rung_status="",
    )
