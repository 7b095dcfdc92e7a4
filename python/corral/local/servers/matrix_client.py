"""A scripted Matrix client for unencrypted rooms.

It calls the client API directly, so tests see events exactly as the homeserver sends them.
"""

import contextlib
import hmac
import json
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Self
from urllib.parse import quote

import aiohttp

from corral.core.errors import UnavailableError
from corral.local.servers import wait

ADMIN_API = "/_synapse/admin/v1"
ANSWER_TIMEOUT_S = 60.0
SYNC_WAIT_MS = 1000
Event = dict[str, Any]
SERVER_TROUBLE = 500  # this HTTP status and above
TOO_MANY = 429
# Errors while the homeserver restarts. They are neither a refusal nor a response.
TROUBLE = (aiohttp.ClientError, OSError, TimeoutError, ValueError)


class MatrixError(UnavailableError):
    """An error response from the homeserver, with its `status` and `errcode`."""

    code = "matrix_refused"

    def __init__(self, what: str, status: int, errcode: str) -> None:
        super().__init__(f"{what}: HTTP {status} {errcode}")
        self.status = status
        self.errcode = errcode


@dataclass
class Person:
    """One user of the homeserver at `url`, logged in by `register` or `login`.

    Use it as a context manager: it owns a connection pool. `timeline` has, by room, every event
    that `sync` returned, in order.
    """

    url: str
    localpart: str
    user_id: str = ""
    token: str = field(default="", repr=False)
    timeline: dict[str, list[Event]] = field(default_factory=dict)
    since: str | None = None
    _http: aiohttp.ClientSession | None = field(default=None, repr=False)
    api: str = field(default="/_matrix/client/v3", kw_only=True)

    async def __aenter__(self) -> Self:
        timeout = aiohttp.ClientTimeout(total=ANSWER_TIMEOUT_S)
        self._http = aiohttp.ClientSession(timeout=timeout)
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._http is not None:
            await self._http.close()

    async def call(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        query: Mapping[str, str] | None = None,
    ) -> dict[str, Any]:
        """Send a request to a path under `api`. Raises `MatrixError` unless it gets a 2xx."""
        if self._http is None:
            raise UnavailableError(f"{self.localpart} is not entered as a context manager")
        headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        data = None if body is None else json.dumps(body)
        url = f"{self.url}{self.api}{path}"
        async with self._http.request(
            method, url, data=data, params=query, headers=headers
        ) as response:
            answer: dict[str, Any] = await response.json(content_type=None)
            if response.status >= 300:
                raise MatrixError(f"{method} {path}", response.status, answer.get("errcode", ""))
            return answer

    # ------------------------------------------------------------ account

    async def register(self, password: str | None = None) -> None:
        body = {
            "username": self.localpart,
            "password": password or secrets.token_hex(16),
            "auth": {"type": "m.login.dummy"},
        }
        self._logged_in(await self.call("POST", "/register", body))

    async def register_with_secret(
        self, secret: str, password: str, *, admin: bool = False
    ) -> None:
        """Register with Synapse's shared secret, which works while registration is closed."""
        client = replace(self, api=ADMIN_API)
        nonce = (await client.call("GET", "/register"))["nonce"]
        signed = "\0".join([nonce, self.localpart, password, "admin" if admin else "notadmin"])
        body = {"nonce": nonce, "username": self.localpart, "password": password, "admin": admin}
        body["mac"] = hmac.new(secret.encode(), signed.encode(), "sha1").hexdigest()
        self._logged_in(await client.call("POST", "/register", body))

    async def login(self, password: str) -> None:
        identifier = {"type": "m.id.user", "user": self.localpart}
        body = {"type": "m.login.password", "identifier": identifier, "password": password}
        self._logged_in(await self.call("POST", "/login", body))

    def _logged_in(self, answer: Mapping[str, Any]) -> None:
        self.user_id = answer["user_id"]
        self.token = answer["access_token"]

    # ------------------------------------------------------------ rooms

    async def create_room(self, name: str = "", invite: Sequence[str] = (), **more: Any) -> str:
        body = {"name": name, "preset": "private_chat", "invite": list(invite), **more}
        room_id: str = (await self.call("POST", "/createRoom", body))["room_id"]
        return room_id

    async def invite(self, room_id: str, user_id: str) -> None:
        await self.call("POST", f"/rooms/{quote(room_id)}/invite", {"user_id": user_id})

    async def join(self, room_id: str) -> None:
        await self.call("POST", f"/join/{quote(room_id)}", {})

    async def members(self, room_id: str) -> dict[str, str]:
        """The membership of every user that has one."""
        answer = await self.call("GET", f"/rooms/{quote(room_id)}/members")
        return {event["state_key"]: event["content"]["membership"] for event in answer["chunk"]}

    async def joined(self, room_id: str, users: Sequence[str]) -> bool:
        """Whether all of them are in the room."""
        members = await self.members(room_id)
        return all(members.get(user) == "join" for user in users)

    async def state(self, room_id: str, kind: str) -> dict[str, Any]:
        return await self.call("GET", f"/rooms/{quote(room_id)}/state/{quote(kind)}")

    # ------------------------------------------------------------ sending

    async def send(
        self,
        room_id: str,
        content: Mapping[str, Any],
        kind: str = "m.room.message",
        txn: str | None = None,
    ) -> str:
        """Send an event and return its id. Sends with the same `txn` are idempotent."""
        # The homeserver remembers the ids of a session, which may outlive this object.
        txn = txn or secrets.token_hex(8)
        path = f"/rooms/{quote(room_id)}/send/{quote(kind)}/{quote(txn)}"
        event_id: str = (await self.call("PUT", path, content))["event_id"]
        return event_id

    async def say(
        self,
        room_id: str,
        text: str,
        *,
        mention: Sequence[str] = (),
        reply_to: str | None = None,
        thread: str | None = None,
        txn: str | None = None,
    ) -> str:
        """Send a text message, with mentions in `m.mentions` as current clients do."""
        content: Event = {"msgtype": "m.text", "body": text, "m.mentions": {}}
        if mention:
            content["m.mentions"] = {"user_ids": list(mention)}
        relation: Event = {}
        if thread is not None:
            relation |= {"rel_type": "m.thread", "event_id": thread}
        if reply_to is not None:
            relation["m.in_reply_to"] = {"event_id": reply_to}
        if relation:
            content["m.relates_to"] = relation
        return await self.send(room_id, content, txn=txn)

    async def edit(
        self, room_id: str, event_id: str, text: str, mention: Sequence[str] = ()
    ) -> str:
        new: Event = {"msgtype": "m.text", "body": text, "m.mentions": {"user_ids": list(mention)}}
        relation = {"rel_type": "m.replace", "event_id": event_id}
        return await self.send(
            room_id, {**new, "body": f"* {text}", "m.new_content": new, "m.relates_to": relation}
        )

    async def react(self, room_id: str, event_id: str, key: str) -> str:
        relation = {"rel_type": "m.annotation", "event_id": event_id, "key": key}
        return await self.send(room_id, {"m.relates_to": relation}, "m.reaction")

    async def redact(self, room_id: str, event_id: str) -> str:
        path = f"/rooms/{quote(room_id)}/redact/{quote(event_id)}/{secrets.token_hex(8)}"
        redaction_id: str = (await self.call("PUT", path, {}))["event_id"]
        return redaction_id

    # ------------------------------------------------------------ receiving

    async def sync(self, wait_ms: int = SYNC_WAIT_MS) -> None:
        """Append new events to `timeline`, waiting up to `wait_ms` if there are none."""
        query = {"timeout": str(wait_ms if self.since else 0)}
        query["filter"] = json.dumps({"room": {"timeline": {"limit": 500}}})
        if self.since:
            query["since"] = self.since
        answer = await self.call("GET", "/sync", query=query)
        for room_id, room in answer.get("rooms", {}).get("join", {}).items():
            self.timeline.setdefault(room_id, []).extend(room["timeline"]["events"])
        self.since = answer["next_batch"]

    async def until(
        self, room_id: str, wanted: Callable[[Event], bool], what: str, timeout_s: float = 60.0
    ) -> Event:
        """Return the room's first matching event, waiting for one if needed."""

        async def look() -> Event | None:
            for event in self.timeline.get(room_id, []):
                if wanted(event):
                    return event
            # Keep syncing across a homeserver restart.
            with contextlib.suppress(aiohttp.ClientError):
                await self.sync()
            return None

        match = await wait.until_async(look, timeout_s, what)
        if match is None:
            raise UnavailableError(f"nothing was found: {what}")
        return match

    async def history(self, room_id: str) -> list[Event]:
        """Every message-like event of the room that the homeserver has, oldest first."""
        events: list[Event] = []
        query = {"dir": "b", "limit": "500"}
        while True:
            answer = await self.call("GET", f"/rooms/{quote(room_id)}/messages", query=query)
            events += answer["chunk"]
            if not answer["chunk"] or "end" not in answer:
                return [event for event in reversed(events) if "state_key" not in event]
            query["from"] = answer["end"]


# ---- event helpers and transient errors


def replies_to(event: Mapping[str, Any]) -> str:
    """Return the id of the event that this one replies to, or "" if it is not a reply."""
    relation = event.get("content", {}).get("m.relates_to", {})
    return str(relation.get("m.in_reply_to", {}).get("event_id", ""))


def shown(event: Mapping[str, Any]) -> str:
    """Return an event's text; for an edit, the new text."""
    content = event.get("content", {})
    return str(content.get("m.new_content", content).get("body", ""))


async def unless_down[T](call: Awaitable[T]) -> T | None:
    """Await the call. Return None on a transient error, so that the caller can retry.

    Raises `MatrixError` for a permanent refusal.
    """
    try:
        return await call
    except MatrixError as error:
        if error.status < SERVER_TROUBLE and error.status != TOO_MANY:
            raise
    except TROUBLE:
        pass
    return None
