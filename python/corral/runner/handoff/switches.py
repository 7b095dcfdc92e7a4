"""A hand-off's records: a chat's owner, an offer, and the conversations that a chat has left."""

import os
from dataclasses import dataclass, field
from typing import Annotated, Any, Final

from corral.core import codec
from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint, register
from corral.core.shapes import as_list, as_object
from corral.runner.projects.projects import Location, Projects
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.replies.choices import escape, format_name
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.storage.records import Record

SWITCH_STORED = register("handoff.switch.stored", "a switch is decided; nothing else has changed")
SWITCH_CLEARED = register("handoff.switch.cleared", "a switch has removed the old session's id")

OFFER_LIFETIME_H: Final = 24
EARLIER_MAX: Final = 20
TITLE: Final = "title"  # in the `choices` of a session that was handed off
_KEPT: Final[list[Record[Any]]] = [records.CHOICES, records.USAGE, records.FILES, records.START]


@dataclass(frozen=True, slots=True)
class ChatRecord:
    """The routing of a conversation's first message. Its sender is the `owner`."""

    session: str
    channel: str
    owner: str
    place: str
    group: bool

    def build_request(self, source: str) -> PrepareRequest:
        """Return an empty message, which locates the conversation and names its variables."""
        return PrepareRequest(
            turn="",
            attempt=1,
            source=source,
            prompt=b"",
            entry="",
            sender=None,
            channel=os.fsencode(self.channel),
            session=self.session,
            resumed=False,
            traceparent=None,
        )


@dataclass(frozen=True, slots=True)
class Offer:
    """`root` is the folder in which the terminal's program keeps its sessions."""

    session_id: str
    title: str
    folder: str
    root: str
    made_ms: int

    @property
    def is_expired(self) -> bool:
        return wall_ms() > self.made_ms + OFFER_LIFETIME_H * 3_600_000

    def describe(self) -> str:
        return f"“{escape(self.title)}” ({self.session_id[:8]}) in {format_name(self.folder)}"

    def compose_notice(self) -> str:
        return (
            f"Your terminal offers the session {self.describe()}.\n\n"
            "Send `!handoff accept` to continue it here, or `!handoff decline`. "
            f"The offer lasts {OFFER_LIFETIME_H} hours."
        )


@dataclass(frozen=True, slots=True)
class Bookmark:
    """What a channel needs to continue a session."""

    session_id: str
    project: str
    first_session: str
    records: dict[str, Any] = field(default_factory=dict)

    def describe(self) -> str:
        title = as_object(self.records.get(records.CHOICES)).get(TITLE)
        name = f"the session “{escape(title)}”" if title else "the conversation that began here"
        return f"{name} (project {escape(self.project)})" if self.project else name


def _drop_damaged(stored: object) -> list[object]:
    """Keep the readable bookmarks, so that a damaged one costs no other session."""
    return [one for one in as_list(stored) if codec.convert_or_none(one, Bookmark)]


@dataclass(frozen=True, slots=True)
class _Switches:
    """The sessions that a channel has left, and the one to which it is switching, if any."""

    target: Bookmark | None = None
    earlier: Annotated[list[Bookmark], _drop_damaged] = field(default_factory=list)


CHAT: Final = Record(records.CHAT, ChatRecord)
OFFER: Final = Record(records.OFFER, Offer)
SOLE_USER: Final = Record(records.SOLE_USER, Offer)
_SWITCHES: Final = Record(records.HANDOFF, _Switches)
_FINISHED: Final = Record(records.HANDOFF, list[Bookmark], "earlier")  # the same without a target


def list_earlier(channel: Channel) -> list[Bookmark]:
    """Return the sessions that the channel has left, the latest first."""
    return channel.read_record(_SWITCHES).earlier


def commit_switch(channel: Channel, current: Location, target: Bookmark) -> None:
    """Decide a switch with one write. `finish_switch` must follow. Raises `OSError`."""
    earlier = [
        bookmark for bookmark in list_earlier(channel) if bookmark.session_id != target.session_id
    ]
    if session_id := channel.session_id():
        kept: dict[str, Any] = {str(name): channel.read_record(name) for name in _KEPT}
        if project := channel.read_record(records.PROJECT):
            kept[str(records.PROJECT)] = project
        earlier.insert(0, Bookmark(session_id, current.project, current.first_session, kept))
    channel.write_record(_SWITCHES, _Switches(target, earlier[:EARLIER_MAX]), flush=True)
    crashpoint(SWITCH_STORED)


def finish_switch(channel: Channel, projects: Projects) -> None:
    """Apply a committed switch, if there is one. It is idempotent. Raises `OSError`."""
    switches = channel.read_record(_SWITCHES)
    target = switches.target
    if target is None:
        return
    channel.clear_session()
    crashpoint(SWITCH_CLEARED)
    project = target.records.pop(records.PROJECT, {"name": target.project})
    projects.store_record(channel, target.first_session, project)
    for name, fields in target.records.items():
        channel.write_record(Record(name, dict[str, Any]), fields, flush=True)
    channel.commit_session_id(target.session_id)
    # The record no longer has a target, which marks the switch as finished.
    channel.write_record(_FINISHED, switches.earlier, flush=True)
