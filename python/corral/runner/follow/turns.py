"""Decide whether a follow-up's job still has something to do, when it reaches the runner."""

import os
from typing import Final, NamedTuple

from corral.core.crashpoints import crashpoint, register
from corral.core.text import join_paragraphs
from corral.core.wire.pulls import is_audience
from corral.runner.follow import news, texts
from corral.runner.follow.records import Followed
from corral.runner.follow.shelf import Shelf
from corral.runner.projects.lineage import Holding, Lineage
from corral.runner.protocol.forge_route import FollowUp
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

STARTED: Final = register("follow.turn.started", "a turn is counted, and its prompt is not sent")
RETURNED: Final = register("follow.turn.returned", "a job's conditions are unreported again")


class Verdict(NamedTuple):
    """What a request does: send its `prompt` to the agent, or else only give its `reply`."""

    prompt: bytes = b""
    reply: str = ""


def is_from_its_chat(record: Followed, request: PrepareRequest) -> bool:
    """Whether the job is that of an event, and its chat still has the pull request's home."""
    chat = request.origin
    address = record.address
    is_other_client = bool(address.client and chat.client) and address.client != chat.client
    if is_other_client or chat.pull_event not in record.issued:
        return False
    return is_audience(address.audience, chat.people)


def format_refusal(request: PrepareRequest) -> str:
    """Return the reply of a job with nothing to do. The chat expects a retry to continue."""
    return texts.NOT_CONTINUED if request.origin.start_by_ms else QUIET_REPLY


def prepare_conversation(channel: Channel, record: Followed) -> None:
    """Tie a follow-up's conversation to the pull request's branch. Raises `OSError`."""
    # Release 0.9 expires the project's record, and leaves the other.
    if channel.has_record(records.FOLLOW_UP) and channel.has_record(records.PROJECT):
        return
    channel.create()
    Lineage(channel, "").write_holding(
        record.project, Holding(channel.directory.name, record.branch)
    )
    channel.write_record(records.PROJECT, {"name": record.project, "shared": ""}, flush=True)
    fields = FollowUp(number=record.number, branch=record.branch)
    channel.write_record(records.FOLLOW_UP, fields, flush=True)


def continue_turn(record: Followed, request: PrepareRequest) -> bytes:
    """Return the prompt of a retry. The model may never have got the first one."""
    prompt = texts.format_prompt(record, record.issued[request.origin.pull_event])
    return os.fsencode(join_paragraphs(os.fsdecode(request.prompt), prompt))


def start_turn(shelf: Shelf, record: Followed, event: str) -> bytes:
    """Return the prompt, or nothing if a new reading allows no turn. Raises `OSError`."""
    returned = _withdraw_event(record, event)
    unreported = news.list_unreported(returned)
    conditions = [one for one in record.issued[event] if one in unreported]
    found = news.judge_conditions(returned, conditions, may_fix=True)
    if not found.starts_turn:
        return_event(shelf, record, event)
        return b""
    record = record._replace(
        reported=[*returned.reported, *found.conditions],
        issued={**record.issued, event: found.conditions},
        started=[one for one in record.issued if one in record.started or one == event],
        turn_count=record.turn_count + 1,
    )
    shelf.save(record)
    crashpoint(STARTED)
    return texts.format_prompt(record, found.conditions).encode()


def return_event(shelf: Shelf, record: Followed, event: str) -> None:
    """Leave whatever still holds of it to a later turn or notice. Raises `OSError`."""
    shelf.save(_withdraw_event(record, event))
    crashpoint(RETURNED)


def _withdraw_event(record: Followed, event: str) -> Followed:
    """A condition that has ended and returned since belongs to a later event."""
    events = list(record.issued)
    later = {one for other in events[events.index(event) + 1 :] for one in record.issued[other]}
    own = set(record.issued[event]) - later
    return record._replace(
        reported=[condition for condition in record.reported if condition not in own],
        issued={other: record.issued[other] for other in events if other != event},
        rung="",
    )
