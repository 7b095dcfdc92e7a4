"""What a producer knows about the chat that a message comes from. No I/O.

It travels as an A2A message's metadata under `a2a.CHAT_URI`, and as the inbox field `corral_chat`.
"""

import re
from dataclasses import asdict, dataclass
from typing import Annotated, Final

from corral.core import codec
from corral.core.ids import hex_id
from corral.core.wire.issues import Assignment
from corral.core.wire.values import OptionalTimeMs

PLACE_MAX_CHARS: Final = 256
CONVERSATIONS_MAX: Final = 64
PEOPLE_MAX: Final = 8
_DIGEST_CHARS: Final = 24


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


_Id = Annotated[str, _read_id]
_Ids = Annotated[tuple[str, ...], _read_ids]
_People = Annotated[tuple[str, ...], _read_people]


@dataclass(frozen=True, slots=True)
class Chat:
    """`place` identifies the room or thread. Unlike a channel, it outlasts `!new`.

    `lineage` names the first of the conversations that `!new` has replaced with this one: by its
    context id in A2A, and by its channel in the inbox.
    """

    place: _Id = ""
    group: bool = False  # several people can write there
    admin: bool = False  # the sender administers the room
    unprompted: bool = False  # a schedule or webhook sent the message
    retry: bool = False  # an earlier attempt at the message may have done part of its work
    lineage: _Id = ""
    one_off: bool = False  # no later request will continue the conversation
    steer: bool = False  # the message is for its sender's running turn; see `steering`
    time_zone: _Id = ""  # an IANA name, for the date
    start_by_ms: OptionalTimeMs = 0  # of an automatic continuation: the Unix time of its expiry
    conversations: _Ids = ()  # those that a query is about, named as `lineage` is
    mode_changed: bool = False  # somebody has chosen a mode since the request that this retries
    room: _Id = ""  # the same for all its threads; empty if its members are unknown
    people: _People = ()  # `digest_user` of all who were ever there, if they are few
    webhook: _Id = ""  # its name, if the conversation is its own
    client: _Id = ""  # whose `room` or `webhook` that is; the gateway sets it
    task: _Id = ""  # names the request that began this work, so its retries have the same
    grant: _Id = ""  # names a person's `!retry`, which grants the task its cost cap once more
    has_budget: bool = False  # its producer cancels it if a budget runs out while it waits
    pull: _Id = ""  # for a follow-up turn and its retries: the `pull` of its `pulls.PullEvent`
    pull_event: _Id = ""  # and that event's `id`
    issue: Assignment | None = None  # in every message of an issue task's conversation

    def to_json(self) -> dict[str, object]:
        return {key: value for key, value in asdict(self).items() if value}

    def encode(self) -> str:
        """Return the inbox field, which is empty if nothing is known."""
        known = self.to_json()
        return codec.encode(known) if known else ""


def derive_channel(client: str, context_id: str) -> str:
    """Return the channel on which cowboy gets a context of one of the gateway's clients."""
    return hex_id("corral.gateway.channel/1", client, context_id)


def digest_user(user_id: str) -> str:
    return hex_id("corral.chat.user/1", user_id.encode(errors="replace"), length=_DIGEST_CHARS)


def from_json(value: object) -> Chat:
    """Read a parsed object. Unknown keys and invalid values are ignored."""
    return codec.convert_tolerant(value, Chat)


def decode(field: bytes | None) -> Chat:
    """Read the inbox field. One that is not JSON counts as absent."""
    return from_json(codec.parse(field)) if field else Chat()
