"""Matrix client for the ghosts: `corral.bridge.ports.Rooms`, built on mautrix's `ClientAPI`.

`ghost_clients` has the ghosts' accounts and devices. Methods return a `Problem` instead of raising
and leave retries to the caller. python/corral/README.md lists the raw requests.
"""

import asyncio
import json
import math
import mimetypes
import pathlib
import re
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

from mautrix.api import Method, Path, PathBuilder
from mautrix.client import ClientAPI
from mautrix.errors import MatrixResponseError
from mautrix.types import (
    ContentURI,
    EventID,
    EventType,
    RoomID,
    RoomPinnedEventsStateEventContent,
)

from corral.bridge.matrix import room_state, sync
from corral.bridge.matrix.api import Api, HomeserverError
from corral.bridge.matrix.fields import as_dict, as_int, as_list, has_relation, is_event_of
from corral.bridge.matrix.ghost_clients import CONNECT_TIMEOUT_S as CONNECT_TIMEOUT_S  # noqa: PLC0414  re-exported
from corral.bridge.matrix.ghost_clients import DEVICE_ID as DEVICE_ID  # noqa: PLC0414  re-exported
from corral.bridge.matrix.ghost_clients import Account as Account  # noqa: PLC0414  re-exported
from corral.bridge.matrix.ghost_clients import GhostClients, require_str
from corral.bridge.matrix.ghost_clients import Options as Options  # noqa: PLC0414  re-exported
from corral.bridge.matrix.ghost_clients import Pinged as Pinged  # noqa: PLC0414  re-exported
from corral.bridge.matrix.messages import OUR_ID
from corral.bridge.matrix.problems import CLIENT_ERRORS, map_error
from corral.bridge.ports import (
    AuthFailed,
    Content,
    FindEventResult,
    Forbidden,
    Found,
    Joined,
    JoinResult,
    Pins,
    PinsResult,
    PostResult,
    Problem,
    Reader,
    Sent,
    Unreachable,
    Uploaded,
    UploadResult,
)

FIND_PAGES_MAX: Final = 100  # of the ghost's own messages
GAP_PAGES_MAX: Final = 10  # read when a sync has skipped events of a room
CLOCK_MARGIN_S: Final = 3_600.0  # by which the homeserver's clock may differ
LOGIN_INTERVAL_S: Final = 60.0  # between attempts to get an access token that helps
SYNC_NONCES: Final = 1_000_000_000  # range of the cache-busting `timeout` of an initial sync
CREATOR_LEVEL: Final = 2**53  # from room version 12, creators outrank every power level
MXC_URI: Final = re.compile(r"mxc://[\w\[][\w.:\[\]-]{0,254}/[\w=-]{1,255}", re.ASCII)
# Problem codes of an endpoint that the homeserver does not implement.
UNSUPPORTED: Final = frozenset({"m_unrecognized", "http_404", "http_405"})
_SERVER_ERRORS: Final = (Unreachable("m_unknown"), Unreachable("http_500"))


class MatrixRooms(GhostClients):
    """Use it as a context manager: it owns a connection pool."""

    def __init__(self, options: Options) -> None:
        super().__init__(options)
        self._tokens: dict[str, str] = {}  # for homeservers that need one to read timelines
        self._login_at_s: dict[str, float] = {}

    # ------------------------------------------------------------ sending

    async def send(
        self, ghost: str, room_id: str, txn_id: str, event_type: str, content: Content
    ) -> PostResult:
        """Send an event. `txn_id` also goes into the content, where `find` can see it later."""
        kind = EventType.find(event_type, EventType.Class.MESSAGE)
        marked: Any = {**content, OUR_ID: txn_id}

        async def request(client: ClientAPI) -> Sent:
            event_id = await client.send_message_event(RoomID(room_id), kind, marked, txn_id)
            return Sent(require_str(event_id))

        response = await self._call(ghost, request)
        if response != Forbidden("m_forbidden"):
            return response
        # The ghost may not be a member. If it cannot join either, the first refusal stands.
        joined = await self.join(ghost, room_id)
        if isinstance(joined, Joined):
            return await self._call(ghost, request)
        return response if isinstance(joined, Forbidden) else joined

    async def check_reader(
        self,
        ghost: str,
        room_id: str,
        user_id: str,
        since_s: float,
    ) -> Reader | Problem:
        """Whether the user can read the ghost's next event. `since_s` is their request's age."""
        return Reader.READY

    async def send_moved(
        self, ghost: str, room_id: str, txn_id: str, content: Content, asked: tuple[str, str]
    ) -> PostResult:
        """Send a reply after a room upgrade. `asked`: the old room, and who asked there."""
        return await self.send(ghost, room_id, txn_id, "m.room.message", content)

    async def redact(self, ghost: str, room_id: str, txn_id: str, event_id: str) -> PostResult:
        async def request(client: ClientAPI) -> Sent:
            path = Path.v3.rooms[room_id].redact[event_id][txn_id]
            response = as_dict(await client.api.request(Method.PUT, path))
            return Sent(require_str(response.get("event_id")))

        return await self._call(ghost, request)

    async def set_pins(self, ghost: str, room_id: str, event_ids: Sequence[str]) -> PostResult:
        content = RoomPinnedEventsStateEventContent(pinned=list(map(EventID, event_ids)))

        async def request(client: ClientAPI) -> Sent:
            kind = EventType.ROOM_PINNED_EVENTS
            return Sent(require_str(await client.send_state_event(RoomID(room_id), kind, content)))

        return await self._call(ghost, request)

    async def set_typing(self, ghost: str, room_id: str, timeout_ms: int) -> Problem | None:
        """Show the typing indicator; a timeout of 0 clears it."""
        return await self._call(
            ghost, lambda client: client.set_typing(RoomID(room_id), timeout_ms)
        )

    async def mark_read(self, ghost: str, room_id: str, event_id: str) -> Problem | None:
        return await self._call(
            ghost, lambda client: client.send_receipt(RoomID(room_id), EventID(event_id))
        )

    # ------------------------------------------------------------ media

    async def upload(
        self, ghost: str, data: bytes, media_type: str, name: str, room_id: str | None = None
    ) -> UploadResult:
        """Upload a file. `room_id` lets a subclass encrypt it for that room."""

        async def request(client: ClientAPI) -> Uploaded:
            # mautrix treats an empty body as a missing one.
            return Uploaded(require_str(await client.upload_media(data or b"\n", media_type, name)))

        return await self._call(ghost, request)

    async def download(self, ghost: str, uri: str, max_bytes: int) -> bytes | Problem:
        """Download an `mxc:` file; `TooLarge` past `max_bytes`."""
        if not MXC_URI.fullmatch(uri):
            return Forbidden("bad_media_uri")
        return await self._call(ghost, lambda client: _download(client, uri, max_bytes))

    async def set_avatar(self, ghost: str) -> Problem | None:
        """Apply the configured avatar. An unchanged file is not uploaded again."""
        avatar = self.options.avatars.get(ghost)
        if avatar is None:
            return None

        async def request(client: ClientAPI) -> None:
            profile = as_dict(await self.get(ghost, Path.v3.profile[client.mxid]))
            current = profile.get("avatar_url")
            uri = avatar
            if not MXC_URI.fullmatch(avatar):
                data = await asyncio.to_thread(pathlib.Path(avatar).read_bytes)
                if await self.download(ghost, str(current), len(data)) == data:
                    return
                media_type, _ = await asyncio.to_thread(mimetypes.guess_type, avatar)
                uri = await client.upload_media(data, media_type or "image/png")
            if uri != current:
                await client.set_avatar_url(ContentURI(uri), check_current=False)

        try:
            return await self._call(ghost, request)
        except OSError:
            return Forbidden("avatar_unreadable")

    # ------------------------------------------------------------ membership

    async def join(self, ghost: str, room_id: str) -> JoinResult:
        """Join a room in order to send to it, if `join_on_demand` allows that."""
        if not self.options.join_on_demand:
            return Forbidden("not_a_member")
        return await self.accept(ghost, room_id)

    async def accept(self, ghost: str, room_id: str, via: str | None = None) -> JoinResult:
        """Join a room, unless the ghost was removed from it and not invited again."""
        if problem := await self.prepare(ghost):
            return problem
        member = await self.state(ghost, room_id, "m.room.member", self.user_id(ghost))
        if not isinstance(member, dict | Forbidden):
            return member
        if as_dict(member).get("membership") in ("leave", "ban"):
            # A former member sees the state as of its departure, even after a new invitation.
            invited = await self.invitations(ghost)
            if not isinstance(invited, Sequence):
                return invited
            if room_id not in dict(invited):
                return Forbidden("removed_from_room")

        async def request(client: ClientAPI) -> Joined:
            servers = {"via": via, "server_name": via} if via else {}  # renamed in Matrix 1.12
            await client.api.request(Method.POST, Path.v3.join[room_id], query_params=servers)
            return Joined()

        return await self._call(ghost, request)

    async def decline(self, ghost: str, room_id: str, reason: str) -> Problem | None:
        """Reject an invitation. A ghost that has joined in the meantime stays."""
        member = await self.state(ghost, room_id, "m.room.member", self.user_id(ghost))
        if not isinstance(member, dict | Forbidden):
            return member
        if as_dict(member).get("membership") == "join":
            return None
        return await self._call(ghost, lambda client: client.leave_room(RoomID(room_id), reason))

    async def joined_members(self, ghost: str, room_id: str) -> frozenset[str] | Problem | None:
        """Return the members' user ids, or None if the homeserver does not implement the list."""

        async def request(client: ClientAPI) -> frozenset[str] | None:
            try:
                return frozenset(await client.get_joined_members(RoomID(room_id)))
            except MatrixResponseError:
                return None

        members = await self._call(ghost, request)
        return None if members == Forbidden("m_unrecognized") else members

    async def member_events(self, ghost: str, room_id: str) -> list[dict[str, Any]] | Problem:
        response = await self.get(ghost, Path.v3.rooms[room_id].members)
        return _chunk(response) if isinstance(response, dict) else response

    # ------------------------------------------------------------ room state

    async def state(
        self, ghost: str, room_id: str, kind: str, key: str = ""
    ) -> dict[str, Any] | Problem:
        """Return a state event's content; empty if the room has no such event."""
        response = await self.get(ghost, Path.v3.rooms[room_id].state[kind][key])
        if response in (Forbidden("m_not_found"), Forbidden("m_unrecognized")):
            return {}
        if not isinstance(response, dict) or room_state.fits_type(kind, response):
            return response
        events = await self.state_events(ghost, room_id)
        if not isinstance(events, list):
            return events
        return room_state.find_content(events, kind, key) or {}

    async def state_events(self, ghost: str, room_id: str) -> list[dict[str, Any]] | Problem:
        response = await self.get(ghost, Path.v3.rooms[room_id].state)
        return _chunk(response) if isinstance(response, dict) else response

    async def pins(self, ghost: str, room_id: str) -> PinsResult:
        response = await self.state(ghost, room_id, "m.room.pinned_events")
        if not isinstance(response, dict):
            return response
        return Pins(tuple(pin for pin in as_list(response.get("pinned")) if isinstance(pin, str)))

    async def power_level(self, room_id: str, user: str) -> int | None:
        for ghost in self.options.ghosts:
            levels = await self.state(ghost, room_id, "m.room.power_levels")
            if isinstance(levels, dict):
                return await self._read_level(ghost, room_id, levels, user)
        return None

    async def may_speak(
        self, ghost: str, room_id: str, kind: str = "m.room.message"
    ) -> bool | Problem:
        """Whether the ghost's power level is enough for a message; `Forbidden`: not in the room."""
        levels = await self.state(ghost, room_id, "m.room.power_levels")
        if not isinstance(levels, dict):
            return levels
        needed = as_dict(levels, "events").get(kind, levels.get("events_default"))
        level = await self._read_level(ghost, room_id, levels, self.user_id(ghost))
        return level >= (as_int(needed) or 0)

    async def _read_level(self, ghost: str, room_id: str, levels: dict[str, Any], user: str) -> int:
        """Return the user's power level, given the content of `m.room.power_levels`."""
        listed = as_int(as_dict(levels, "users").get(user))
        if listed is not None:
            return listed
        # From version 12 a room's id is the id of its create event, and has no server name.
        if ":" not in room_id:
            path = Path.v3.rooms[room_id].state["m.room.create"][""]
            create = as_dict(await self.get(ghost, path, {"format": "event"}))
            others = as_list(as_dict(create, "content").get("additional_creators"))
            if user in (create.get("sender"), *others):
                return CREATOR_LEVEL
        return as_int(levels.get("users_default")) or 0

    # ------------------------------------------------------------ timelines

    async def event(self, ghost: str, room_id: str, event_id: str) -> dict[str, Any] | Problem:
        """Fetch an event of this room, decrypted if possible."""
        event = await self.get(ghost, Path.v3.rooms[room_id].event[event_id])
        if not isinstance(event, dict):
            return event
        if not is_event_of(event, room_id) or event["event_id"] != event_id:
            return Forbidden("wrong_event")
        return await self.decrypt(ghost, event)

    async def decrypt(self, ghost: str, event: dict[str, Any]) -> dict[str, Any] | Problem:
        """Return the event as it is. A subclass that has keys decrypts it."""
        return event

    async def context(
        self, ghost: str, room_id: str, event_id: str, types: Sequence[str], limit: int
    ) -> dict[str, Any] | Problem:
        """Return `events_before` an event, newest first, and with `limit` 0 the `state` at it."""
        only = {"types": list(types), "lazy_load_members": limit > 0}
        # The homeserver divides the limit between the events before and after.
        query = {"limit": str(2 * limit), "filter": json.dumps(only)}
        response = await self._get_timeline(ghost, Path.v3.rooms[room_id].context[event_id], query)
        if not isinstance(response, dict):
            return response
        return {
            key: [event for event in as_list(response.get(key)) if is_event_of(event, room_id)]
            for key in ("events_before", "state")
        }

    async def edits(
        self, ghost: str, room_id: str, event_id: str
    ) -> list[dict[str, Any]] | Problem:
        """Return an event's latest edits. Without `/relations`, recent events are searched."""
        query = {"dir": "b", "limit": str(self.options.find_page_events)}
        path = Path.v1.rooms[room_id].relations[event_id]["m.replace"]
        page = await self.get(ghost, path, query)
        if not isinstance(page, dict):
            page = await self._get_timeline(ghost, Path.v3.rooms[room_id].messages, query)
        if not isinstance(page, dict):
            return page
        return [
            event
            for event in as_list(page.get("chunk"))
            if is_event_of(event, room_id) and has_relation(event, "m.replace", event_id)
        ]

    async def read_last_written_ms(self, ghost: str, room_id: str, user: str) -> int | Problem:
        """Return the timestamp of the user's latest message, or 0 if none is found."""
        written = {"senders": [user], "types": ["m.room.message", "m.room.encrypted"]}
        query = {
            "dir": "b",
            "limit": str(self.options.find_page_events),  # some servers count filtered events
            "filter": json.dumps(written),
        }
        page = await self._get_timeline(ghost, Path.v3.rooms[room_id].messages, query)
        if not isinstance(page, dict):
            return page
        for event in _chunk(page):
            if event.get("sender") == user and event.get("type") in written["types"]:
                return as_int(event.get("origin_server_ts")) or 0
        return 0

    async def since_invitation(self, ghost: str, room_id: str) -> list[dict[str, Any]] | Problem:
        """Return the latest events since the ghost was invited, oldest first."""
        query = {"dir": "b", "limit": str(self.options.find_page_events)}
        page = await self._get_timeline(ghost, Path.v3.rooms[room_id].messages, query)
        if not isinstance(page, dict):
            return page
        return sync.since_invitation(_chunk(page)[::-1], room_id, self.user_id(ghost))

    async def find(
        self, ghost: str, room_id: str, our_id: str, age_max_s: float = math.inf
    ) -> FindEventResult:
        """Search the ghost's events, newest first. `Forbidden` if the history is unavailable."""
        if problem := await self.prepare(ghost):
            return problem
        sender = self.user_id(ghost)
        ours = {"senders": [sender], "types": ["m.room.message", "m.room.encrypted", "m.reaction"]}
        query = {
            "dir": "b",
            "limit": str(self.options.find_page_events),
            "filter": json.dumps(ours),
        }
        for _ in range(FIND_PAGES_MAX):
            page = await self._get_timeline(ghost, Path.v3.rooms[room_id].messages, query)
            # If a working homeserver fails twice on this page, the history counts as unavailable.
            if page in _SERVER_ERRORS and await self.is_available():
                page = await self._get_timeline(ghost, Path.v3.rooms[room_id].messages, query)
                if page in _SERVER_ERRORS:
                    return Forbidden("history_unavailable")
            if not isinstance(page, dict):
                return page
            for event in _chunk(page):
                if event.get("sender") != sender:
                    continue  # not ours, and its timestamp may come from another server's clock
                if as_dict(event, "content").get(OUR_ID) == our_id:
                    return Found(str(event.get("event_id")))
                age_s = sync.age_s(event)  # infinite if it is unknown
                if math.isfinite(age_s) and age_s > age_max_s + CLOCK_MARGIN_S:
                    return Found(None)
            end = page.get("end")
            # An empty page is not the end: filtered events count towards the limit.
            if not isinstance(end, str) or end == query.get("from"):
                break
            query["from"] = end
        return Found(None)

    async def invitations(self, ghost: str) -> Sequence[tuple[str, str]] | Problem:
        """Return the ghost's pending invitations as (room, inviter)."""
        response = await self._sync(ghost, None, sync.ONLY_INVITES)
        if not isinstance(response, dict):
            return response
        return sync.parse_response("", response, self.user_id(ghost)).invitations

    async def look(self, ghost: str, since: str | None) -> sync.News | Problem:
        """Return what is new since a sync position; without one, each room's latest events."""
        response = await self._sync(ghost, since, sync.ONLY_MESSAGES)
        if not isinstance(response, dict):
            return response
        position = response.get("next_batch")
        if not isinstance(position, str):
            return Unreachable("no_answer")
        for room_id, room in as_dict(response, "rooms", "join").items():
            if problem := await self._fill_gap(ghost, room_id, as_dict(room, "timeline"), since):
                return problem
        return sync.parse_response(position, response, self.user_id(ghost))

    async def _fill_gap(
        self, ghost: str, room_id: str, timeline: dict[str, Any], since: str | None
    ) -> Problem | None:
        """Prepend the recent events that a limited timeline omits. Conduit returns only ten."""
        events = as_list(timeline.get("events"))
        if not timeline.get("limited") or not events:
            return None
        start = timeline.get("prev_batch")
        query = {"dir": "b", "limit": str(self.options.find_page_events)}
        if since:
            query["to"] = since
        for _ in range(GAP_PAGES_MAX):
            if not isinstance(start, str) or start == query.get("from"):
                break
            if sync.age_s(events[0]) > self.options.catch_up_age_max_s:
                break
            query["from"] = start
            page = await self._get_timeline(ghost, Path.v3.rooms[room_id].messages, query)
            if not isinstance(page, dict):
                # One unreadable room must not stop the catch-up of the others.
                return None if isinstance(page, Forbidden) or page in _SERVER_ERRORS else page
            events[:0] = reversed(_chunk(page))  # in place: the caller reads `timeline`
            start = page.get("end")
        return None

    async def _sync(self, ghost: str, since: str | None, only: str) -> dict[str, Any] | Problem:
        # Synapse caches an initial sync for two minutes. A varying timeout bypasses the cache.
        # With `full_state`, no homeserver waits for that timeout.
        query = {"timeout": str(time.time_ns() % SYNC_NONCES), "full_state": "true"}
        if since is not None:
            query = {"timeout": "0", "since": since}
        return await self._get_timeline(ghost, Path.v3.sync, query | {"filter": only})

    async def _get_timeline(
        self, ghost: str, path: PathBuilder, query: Mapping[str, str]
    ) -> dict[str, Any] | Problem:
        """Like `get`. Conduit fails these requests unless they have a device's own token."""
        if token := self._tokens.get(ghost):
            response = await self._get_with_token(token, path, query)
            if not isinstance(response, AuthFailed):
                return response
            # Another process has logged in to the same device.
            self._tokens.pop(ghost, None)
            self._login_at_s.pop(ghost, None)
        response = await self.get(ghost, path, query)
        if response not in _SERVER_ERRORS or self.options.accounts:
            return response
        # Repeat the request with a device's token, unless a login has failed recently.
        if time.monotonic() < self._login_at_s.get(ghost, 0.0):
            return response
        try:
            token = await self._log_in(ghost)
        except CLIENT_ERRORS:
            self._login_at_s[ghost] = time.monotonic() + LOGIN_INTERVAL_S
            return response
        self._tokens[ghost] = token
        retried = await self._get_with_token(token, path, query)
        return Unreachable("token_replaced") if isinstance(retried, AuthFailed) else retried

    async def _get_with_token(
        self, token: str, path: PathBuilder, query: Mapping[str, str]
    ) -> dict[str, Any] | Problem:
        api = self._make_api()
        api.token = token
        try:
            return as_dict(await api.request(Method.GET, path, query_params=query))
        except CLIENT_ERRORS as error:
            return map_error(error)


async def _download(client: ClientAPI, uri: str, max_bytes: int) -> bytes:
    api = cast(Api, client.api)
    try:
        return await api.download(uri, max_bytes, authenticated=True)
    except HomeserverError as error:
        if getattr(map_error(error), "code", "") not in UNSUPPORTED:
            raise
    return await api.download(uri, max_bytes, authenticated=False)  # before Matrix 1.11


def _chunk(page: Mapping[str, Any]) -> list[dict[str, Any]]:
    return [event for event in as_list(page.get("chunk")) if isinstance(event, dict)]
