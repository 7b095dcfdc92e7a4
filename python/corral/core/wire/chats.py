"""What a producer knows about the chat that a message comes from. No I/O.

It travels as an A2A message's metadata under `a2a.CHAT_URI`, and as the inbox field `corral_chat`.
"""

import json
import re
from dataclasses import asdict, dataclass
from typing import Final

from corral.core.ids import hex_id
from corral.core.wire.issues import Assignment, read_assignment
from corral.core.wire.status_facts import RESET_MAX_MS, read_number

PLACE_MAX_CHARS: Final = 256
CONVERSATIONS_MAX: Final = 64
PEOPLE_MAX: Final = 8
_DIGEST_CHARS: Final = 24


@dataclass(frozen=True, slots=True)
class Chat:
    """`place` identifies the room or thread. Unlike a channel, it outlasts `!new`.

    `lineage` names the first of the conversations that `!new` has replaced with this one: by its
    context id in A2A, and by its channel in the inbox.
    """

    place: str = ""
    group: bool = False  # several people can write there
    admin: bool = False  # the sender administers the room
    unprompted: bool = False  # a schedule or webhook sent the message
    retry: bool = False  # an earlier attempt at the message may have done part of its work
    lineage: str = ""
    one_off: bool = False  # no later request will continue the conversation
    steer: bool = False  # the message is for its sender's running turn; see `steering`
    time_zone: str = ""  # an IANA name, for the date
    start_by_ms: int = 0  # set for an automatic continuation: the Unix time at which it expires
    conversations: tuple[str, ...] = ()  # those that a query is about, named as `lineage` is
    mode_changed: bool = False  # somebody has chosen a mode since the request that this retries
    room: str = ""  # the same for all its threads; empty if its members are unknown
    people: tuple[str, ...] = ()  # `digest_user` of all who were ever there, if they are few
    webhook: str = ""  # its name, if the conversation is its own
    client: str = ""  # whose `room` or `webhook` that is; the gateway sets it
    task: str = ""  # names the request that began this work, so its retries have the same
    grant: str = ""  # names a person's `!retry`, which grants the task its cost cap once more
    has_budget: bool = False  # its producer cancels it if a budget runs out while it waits
    pull: str = ""  # for a follow-up turn and its retries: the `pull` of its `pulls.PullEvent`
    pull_event: str = ""  # and that event's `id`
    issue: Assignment | None = None  # in every message of an issue task's conversation

    def to_json(self) -> dict[str, object]:
        return {key: value for key, value in asdict(self).items() if value}

    def encode(self) -> str:
        """Return the inbox field, which is empty if nothing is known."""
        known = self.to_json()
        return json.dumps(known, separators=(",", ":")) if known else ""


def derive_channel(client: str, context_id: str) -> str:
    """Return the channel on which cowboy gets a context of one of the gateway's clients."""
    return hex_id("corral.gateway.channel/1", client, context_id)


def digest_user(user_id: str) -> str:
    return hex_id("corral.chat.user/1", user_id.encode(errors="replace"), length=_DIGEST_CHARS)


def from_json(value: object) -> Chat:
    """Read a parsed object. Unknown keys and invalid values are ignored."""
    if not isinstance(value, dict):
        return Chat()
    names = ("group", "admin", "unprompted", "retry", "one_off", "steer", "mode_changed")
    flags = {name: value.get(name) is True for name in names}
    return Chat(
        place=_read_id(value.get("place")),
        lineage=_read_id(value.get("lineage")),
        time_zone=_read_id(value.get("time_zone")),
        start_by_ms=read_number(value.get("start_by_ms"), RESET_MAX_MS),
        conversations=_read_ids(value.get("conversations")),
        room=_read_id(value.get("room")),
        people=_read_people(value.get("people")),
        webhook=_read_id(value.get("webhook")),
        client=_read_id(value.get("client")),
        task=_read_id(value.get("task")),
        grant=_read_id(value.get("grant")),
        has_budget=value.get("has_budget") is True,
        pull=_read_id(value.get("pull")),
        pull_event=_read_id(value.get("pull_event")),
        issue=read_assignment(value.get("issue")),
        **flags,
    )


def _read_people(value: object) -> tuple[str, ...]:
    people = _read_ids(value)
    is_valid = all(re.fullmatch(f"[0-9a-f]{{{_DIGEST_CHARS}}}", person) for person in people)
    return people if is_valid and len(people) <= PEOPLE_MAX else ()


def _read_ids(value: object) -> tuple[str, ...]:
    return tuple(map(_read_id, value[:CONVERSATIONS_MAX])) if isinstance(value, list) else ()


def _read_id(value: object) -> str:
    if isinstance(value, str) and len(value) <= PLACE_MAX_CHARS and value.isprintable():
        return value
    return ""


def decode(field: bytes | None) -> Chat:
    """Read the inbox field. One that is not JSON counts as absent."""
    try:
        return from_json(json.loads(field)) if field else Chat()
    except ValueError, RecursionError:
        return Chat()
