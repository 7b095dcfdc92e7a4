"""A proxy between the bridge and Synapse that imitates Dendrite and the Conduit family."""

import contextlib
import json
import math
import re
import secrets
import time
from enum import Enum, auto

import aiohttp
from aiohttp import web
from yarl import URL

from corral.local.servers import wait

RETRY_S = 0.02


class Quirk(Enum):
    FORGETS_TXN_IDS = auto()  # Dendrite, after a restart
    NO_AGE = auto()  # Dendrite
    NO_PING = auto()  # Dendrite
    WRONG_STATE = auto()  # Dendrite: a member event's content in place of a 404
    NO_BUNDLED_EDITS = auto()  # Dendrite, Conduit
    FOREIGN_EVENTS = auto()  # Dendrite, Conduit: /event ignores the room
    TIMELINES_NEED_LOGIN = auto()  # Conduit: 500 for /sync and /messages with as_token
    SHORT_TIMELINES = auto()  # Conduit: ten events per room in a sync
    NO_SENDER_USER = auto()  # Conduit: until the appservice registers it
    # A test turns these on.
    LOSES_TRANSACTIONS = auto()
    RETRIES_ON_NEW_EVENTS = auto()  # Conduit: a failed transaction waits for the next event
    NO_TIMELINES = auto()
    REFUSES_JOINS = auto()
    REFUSES_SENDER_USER = auto()


PERMANENT = frozenset(quirk for quirk in Quirk if quirk.value <= Quirk.NO_SENDER_USER.value)


def error(status, errcode, text=""):
    return web.json_response({"errcode": errcode, "error": text}, status=status)


class QuirkProxy:
    """`forward` serves the bridge's requests, and `receive` Synapse's.

    Transactions are delivered as by Dendrite: a retry has the same id and every queued event.
    """

    def __init__(self, http, synapse_url, settings):
        self.quirks = set(PERMANENT)
        self.queue, self.attempts, self.events = [], [], {}
        self._http, self._synapse_url, self._settings = http, synapse_url, settings
        self._has_sender = False

    async def receive(self, request):
        if "/transactions/" not in request.path:
            return await self._pass_on(request, self._settings.appservice_url + request.raw_path)
        events = self._strip((await request.json())["events"])
        self.events |= {event["event_id"]: event for event in events}
        if Quirk.LOSES_TRANSACTIONS not in self.quirks:
            self.queue += events
        return web.json_response({})

    async def deliver_forever(self):
        headers = {"Authorization": f"Bearer {self._settings.hs_token.get_secret_value()}"}
        while True:
            events = await wait.until_true(self._due_events, math.inf, "a transaction")
            ids = [event["event_id"] for event in events]
            url = f"{self._settings.appservice_url}/transactions/{ids[0][1:]}"
            self.attempts.append(ids)
            with contextlib.suppress(aiohttp.ClientError):
                async with self._http.put(url, json={"events": events}, headers=headers) as got:
                    if got.status == 200:
                        del self.queue[: len(events)]
            await wait.at(time.monotonic() + RETRY_S)

    def _due_events(self):
        tried = [[event["event_id"] for event in self.queue]] == self.attempts[-1:]
        return [] if tried and Quirk.RETRIES_ON_NEW_EVENTS in self.quirks else list(self.queue)

    async def forward(self, request):
        if refusal := await self._refuse(request):
            return refusal
        url = URL(self._synapse_url + request.raw_path, encoded=True)
        if Quirk.FORGETS_TXN_IDS in self.quirks and "/send/" in url.path:
            url = url.with_path(url.raw_path + secrets.token_hex(4), encoded=True)
            url = url.with_query(request.query)
        if Quirk.SHORT_TIMELINES in self.quirks and url.name == "sync" and "filter" in url.query:
            url = url.update_query(filter=url.query["filter"].replace('"limit":100', '"limit":10'))
        response = await self._pass_on(request, url)
        if response.status == 404:
            if Quirk.WRONG_STATE in self.quirks and re.search(r"/state/m\.room\.(?!mem)", url.path):
                return web.json_response({"membership": "leave"})
            if Quirk.FOREIGN_EVENTS in self.quirks and url.parent.name == "event":
                return (
                    web.json_response(self.events[url.name])
                    if url.name in self.events
                    else response
                )
        return response

    async def _refuse(self, request):
        path, quirks = request.path, self.quirks
        as_token = self._settings.as_token.get_secret_value() in request.headers["Authorization"]
        if path.endswith(("/sync", "/messages")) and (
            Quirk.NO_TIMELINES in quirks or (Quirk.TIMELINES_NEED_LOGIN in quirks and as_token)
        ):
            return error(500, "M_UNKNOWN")
        if path.endswith("/ping") and Quirk.NO_PING in quirks:
            return error(404, "M_UNRECOGNIZED")
        if "/join/" in path and Quirk.REFUSES_JOINS in quirks:
            return error(403, "M_FORBIDDEN")
        if path.endswith("/register"):
            self._has_sender |= (await request.json())[
                "username"
            ] == self._settings.sender_localpart
        missing = Quirk.NO_SENDER_USER in quirks and not self._has_sender
        own_identity = path.endswith("/whoami") and as_token and "user_id" not in request.query
        if own_identity and (missing or Quirk.REFUSES_SENDER_USER in quirks):
            return error(403, "M_FORBIDDEN", "User does not exist.")
        return None

    async def _pass_on(self, request, url):
        async with self._http.request(
            request.method, url, data=await request.read(), headers=request.headers
        ) as got:
            body = await got.read()
        if got.content_type == "application/json" and "/media/" not in request.path:
            body = json.dumps(self._strip(json.loads(body))).encode()
        return web.Response(status=got.status, body=body)

    def _strip(self, value):
        if isinstance(value, list):
            return [self._strip(item) for item in value]
        if not isinstance(value, dict):
            return value
        dropped = {"age": Quirk.NO_AGE, "m.relations": Quirk.NO_BUNDLED_EDITS}
        return {k: self._strip(v) for k, v in value.items() if dropped.get(k) not in self.quirks}
