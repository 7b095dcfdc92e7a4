"""Classify the events of a transaction, one at a time and without I/O.

Events are untrusted. A malformed one becomes `Ignored` and never blocks the rest of its
transaction. `addressing` then reconsiders those whose meaning depends on the room.

| event | becomes |
| --- | --- |
| `m.room.message` that mentions ghosts | a `Mention` for each |
| `!cancel` as a reply or in a thread; the reaction ❌ | `Cancel` |
| another message in a thread | `Continuation` |
| `m.room.redaction` | `Redaction` |
| a notice, an edit, a ghost's event, an unlisted sender's event, anything else | `Ignored` |

Room ids are opaque: from version 12 they contain no server name.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from corral.bridge.chat import keywords
from corral.bridge.incoming import (
    Cancel,
    Classified,
    Continuation,
    EventDigest,
    Ignored,
    Mention,
    Redaction,
)
from corral.bridge.intake.parsing import mentions, message_types, quotes
from corral.bridge.intake.parsing.mentions import Ghosts
from corral.bridge.matrix.fields import as_dict, as_id, as_text
from corral.bridge.matrix.messages import AUTOMATED
from corral.core.ids import digest
from corral.core.text import storable

CANCEL_WORD: Final = "!cancel"
CANCEL_REACTION: Final = "\N{CROSS MARK}"
STICKER: Final = "m.sticker"
POLL: Final = "org.matrix.msc3381.poll.start"
TRACEPARENT_KEY: Final = "corral.traceparent"
_EMOJI_STYLE: Final = "\N{VARIATION SELECTOR-16}"
_TRACEPARENT: Final = re.compile(r"00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
_DIGESTED_FIELDS: Final = ("event_id", "room_id", "sender", "type", "state_key", "content")
_ENCODER: Final = json.JSONEncoder(check_circular=False, sort_keys=True, separators=(",", ":"))


@dataclass(frozen=True)
class Users:
    """The ghosts, and all users of the bridge (`own`), whose events are ignored."""

    ghosts: Ghosts
    own: frozenset[str]


@dataclass(frozen=True)
class Invite:
    """A ghost was invited into a room."""

    event_id: str
    room_id: str
    sender: str
    ghost: str


class Message(NamedTuple):
    """A parsed message. `body` has no reply fallback."""

    event_id: str
    room_id: str
    sender: str
    position: int
    content: Mapping[str, Any]
    body: str
    reply_to: str | None
    thread_root: str | None

    def to(self, ghost: str, text: str) -> Mention:
        """Return this message as a request to one agent."""
        return Mention(
            self.event_id,
            self.room_id,
            self.sender,
            ghost,
            text,
            self.position,
            self.reply_to,
            self.thread_root,
            _parse_traceparent(self.content),
        )


# Takes a sender and a room; returns why their events are not read, or None.
Unwelcome = Callable[[str, str], str | None]


def classify(
    events: Sequence[Any], users: Users, unwelcome: Unwelcome = lambda _sender, _room_id: None
) -> tuple[Classified, ...]:
    """Return one or more results per event, in order.

    Redactions count even from an unlisted sender, because the homeserver has authorised them.
    """
    classified: list[Classified] = []
    for position, event in enumerate(events):
        try:
            classified += _classify(event, position, users, unwelcome)
        except RecursionError:
            classified.append(Ignored(_id_or_position(event, position), "malformed", position))
    return tuple(classified)


def extract_invites(events: Sequence[Any], users: Users) -> list[Invite]:
    """Extract the invitations of ghosts from the events."""
    invitations = []
    for event in events:
        if as_dict(event).get("type") != "m.room.member":
            continue
        ids = _parse_ids(event)
        if ids is None:
            continue
        event_id, room_id, sender = ids
        ghost = users.ghosts.by_user.get(as_text(event.get("state_key")) or "")
        if ghost is not None and as_dict(event.get("content")).get("membership") == "invite":
            invitations.append(Invite(event_id, room_id, sender, ghost))
    return invitations


def digest_events(events: Sequence[Any]) -> tuple[EventDigest, ...]:
    """Digest each event without `unsigned` and timestamps, which change between retries."""
    return tuple(map(_digest, events, range(len(events)), strict=True))


def _digest(event: Any, position: int) -> EventDigest:
    values = event if isinstance(event, dict) else {"malformed": event}
    parts = map(_canonical, map(values.get, _DIGESTED_FIELDS))
    value = digest("corral.bridge.event/1", *parts)
    has_redaction = "redacted_because" in as_dict(values.get("unsigned"))
    is_emptied = values.get("type") == "m.room.message" and values.get("content") == {}
    # An event without a usable id is identified by its position and content.
    return EventDigest(_id_or_position(event, position), value, has_redaction or is_emptied)


def _canonical(value: object) -> str:
    """Serialise as JSON with sorted keys, in ASCII so that lone surrogates can be encoded."""
    if type(value) is str:
        return json.encoder.encode_basestring_ascii(value)
    if value is None:
        return "null"
    try:
        return _ENCODER.encode(value)
    except RecursionError:
        return "nested too deeply"


def as_message(event: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return a sticker as an image, and a poll as its fallback text."""
    content = event["content"]
    if event["type"] == STICKER:
        content = content | {"msgtype": "m.image"}
    elif event["type"] == POLL:
        content = content | {"msgtype": "m.text", "body": content.get(quotes.POLL_TEXT)}
    else:
        return None
    return None if why_ignored(event, content) else {**event, "content": content}


# ---- one event ------------------------------------------------------------------------------


def _classify(event: Any, position: int, users: Users, unwelcome: Unwelcome) -> list[Classified]:
    ids = _parse_ids(event)
    if ids is None:
        return [Ignored(_id_or_position(event, position), "malformed", position)]
    event_id, room_id, sender = ids
    kind = event.get("type")
    content = event.get("content")
    if sender in users.own:
        return [Ignored(event_id, "own", position)]
    if kind != "m.room.redaction":
        reason = unwelcome(sender, room_id)
        if reason:
            return [Ignored(event_id, reason, position)]
    if not isinstance(kind, str) or not isinstance(content, dict):
        return [Ignored(event_id, "malformed", position)]
    if "state_key" in event:
        return [Ignored(event_id, "state", position)]
    match kind:
        case "m.room.message":
            if reason := why_ignored(event, content):
                return [Ignored(event_id, reason, position)]
            return _classify_message(parse_message(event, position), users)
        case "m.reaction":
            return [_classify_reaction(event_id, room_id, sender, position, content)]
        case "m.room.redaction":
            # `redacts` is a top-level field up to room version 10, and in the content from 11.
            target = as_id(content.get("redacts")) or as_id(event.get("redacts"))
            if target is None:
                return [Ignored(event_id, "malformed", position)]
            return [Redaction(event_id, room_id, sender, target, position)]
        case "m.room.encrypted":
            return [Ignored(event_id, "encrypted", position)]
    return [Ignored(event_id, "other_type", position)]


def parse_message(event: Mapping[str, Any], position: int) -> Message:
    """Parse a message event that has valid ids and passes `why_ignored`."""
    content = event["content"]
    relation = as_dict(content.get("m.relates_to"))
    in_thread = relation.get("rel_type") == "m.thread"
    thread_root = as_id(relation.get("event_id")) if in_thread else None
    body = storable(quotes.read_body(content))
    reply_to = None
    if "m.in_reply_to" in relation:
        body = mentions.reply_text(content, body)
        # In a thread, it may be only a fallback for clients without threads.
        if thread_root is None or relation.get("is_falling_back") is not True:
            reply_to = as_id(as_dict(relation["m.in_reply_to"]).get("event_id"))
    body = quotes.complete_text(body, content)
    return Message(
        event["event_id"],
        event["room_id"],
        event["sender"],
        position,
        content,
        body,
        reply_to,
        thread_root,
    )


def why_ignored(event: Mapping[str, Any], content: Mapping[str, Any]) -> str | None:
    """Return why a message cannot be a request, or None."""
    if not content or "redacted_because" in as_dict(event.get("unsigned")):
        return "redacted"
    if content.get("msgtype") == "m.notice" or content.get(AUTOMATED):
        return "notice"
    relation = as_dict(content.get("m.relates_to"))
    if relation.get("rel_type") == "m.replace" or "m.new_content" in content:
        return "edit"
    has_body = isinstance(content.get("body"), str) or message_types.is_extension(content)
    if not has_body or not isinstance(content.get("msgtype"), str):
        return "malformed"
    return "other_type" if message_types.is_for_clients(content) else None


def _classify_message(message: Message, users: Users) -> list[Classified]:
    mentioned = mentions.find(message.content, message.body, users.ghosts)
    content = message.content
    if not _has_written_text(content) and not as_dict(content, "m.mentions").get("user_ids"):
        return [Ignored(message.event_id, "not_text", message.position)]
    target = message.reply_to or message.thread_root
    is_cancel = target and keywords.is_cancel_command(mentioned.text)
    if target and is_cancel and not keywords.is_stop_all(mentioned.text):
        return [Cancel(message.event_id, message.room_id, message.sender, target, message.position)]
    if mentioned.users:
        return [message.to(users.ghosts.by_user[user], mentioned.text) for user in mentioned.users]
    if message.thread_root is not None:
        text = message.body.strip()
        continuation = Continuation(
            message.event_id,
            message.room_id,
            message.sender,
            message.thread_root,
            text,
            message.position,
        )
        return [continuation]
    return [Ignored(message.event_id, "no_mention", message.position)]


def _has_written_text(content: Mapping[str, Any]) -> bool:
    """Unless it is a caption, the body of a file is its name, and mentions nobody."""
    if content["msgtype"] in message_types.TEXT:
        return True
    if message_types.is_extension(content):
        return bool(quotes.read_body(content).strip())
    return content.get("filename") not in (None, content["body"])


def _classify_reaction(
    event_id: str, room_id: str, sender: str, position: int, content: Mapping[str, Any]
) -> Classified:
    relation = as_dict(content.get("m.relates_to"))
    target = as_id(relation.get("event_id"))
    key = as_text(relation.get("key"))
    if relation.get("rel_type") != "m.annotation" or target is None or key is None:
        return Ignored(event_id, "redacted" if not content else "malformed", position)
    if key.removesuffix(_EMOJI_STYLE) != CANCEL_REACTION:
        return Ignored(event_id, "reaction", position)
    return Cancel(event_id, room_id, sender, target, position)


# ---- untrusted fields -----------------------------------------------------------------------


def _parse_ids(event: Any) -> tuple[str, str, str] | None:
    """Return the event id, room id and sender, if all three are valid."""
    if not isinstance(event, dict):
        return None
    event_id = as_id(event.get("event_id"))
    room_id = as_id(event.get("room_id"))
    sender = as_id(event.get("sender"))
    if event_id is None or room_id is None or sender is None:
        return None
    return (event_id, room_id, sender) if sender.startswith("@") and ":" in sender else None


def _id_or_position(event: Any, position: int) -> str:
    """Return the event's id, or a substitute based on its position."""
    return as_id(as_dict(event).get("event_id")) or f"malformed:{position}"


def _parse_traceparent(content: Mapping[str, Any]) -> str | None:
    value = content.get(TRACEPARENT_KEY)
    return value if isinstance(value, str) and _TRACEPARENT.fullmatch(value) else None
