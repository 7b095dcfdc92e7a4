"""A homeserver that starts in a millisecond, for quick tests of the bridge's own rules.

It keeps one list of events, whose indexes are its sync positions. It authorises nothing and
deduplicates nothing, so whatever is refused or sent once is the bridge's doing. The tests on
Synapse cover the protocol.
"""

import asyncio
import json
import re
import time
from collections import defaultdict

from aiohttp import web

MEMBER = "m.room.member"
SYNC_EVENTS = 5  # a sync leaves out a room's earlier events
PAGE_EVENTS = 4
POSITIONS = ("since", "from", "to")


def refuse(status, errcode):
    return web.json_response({"errcode": errcode}, status=status)


class StubHomeserver:
    """`responses` replaces the response to each path that contains one of its keys."""

    def __init__(self):
        self.events, self.paths, self.responses = [], [], {}
        self.media, self.account_data = {}, {}
        self.keys = defaultdict(lambda: defaultdict(dict))  # as `/keys/query` and `/claim` return
        self.to_devices = defaultdict(list)  # what the bridge sent, by user and device
        self.withheld = []  # the user, device and code of each key that the bridge withheld
        self.tokens, self.expired_tokens = [], set()  # `tokens` has each request's access token
        self.account = "@scout:example.org"  # whom a password or an access token belongs to
        self.event_of_transaction = None  # a dict makes it remember transaction ids
        self.has_counter_paging = False  # as `tests.harness.bridge.counter_paging` describes
        self._changed, self._now_ms = asyncio.Event(), 0

    def add(self, room_id, sender, kind, content, **fields):
        """Without a room, it is a to-device event."""
        self._now_ms = max(self._now_ms + 1, int(time.time() * 1000))
        event = {"event_id": f"$e{len(self.events)}", "room_id": room_id, "sender": sender}
        event |= {"type": kind, "content": content, "origin_server_ts": self._now_ms}
        self.events.append(event | {"unsigned": {"age": 0}} | fields)
        self._changed.set()
        return self.events[-1]

    def set_state(self, room_id, kind, key="", sender="@alice:example.org", **content):
        before = self.state(room_id).get((kind, key), {}).get("content", {})
        unsigned = {"age": 0, "prev_content": before}
        return self.add(room_id, sender, kind, content, state_key=key, unsigned=unsigned)

    def set_member(self, room_id, user, membership="join", by=None):
        return self.set_state(room_id, MEMBER, user, by or user, membership=membership)

    def create_room(self, room_id, *members, **creation):
        self.set_state(room_id, "m.room.create", room_version="10", **creation)
        self.set_state(room_id, "m.room.history_visibility", history_visibility="joined")
        for user in members:
            self.set_member(room_id, user)

    def timeline(self, room_id, start=0, end=None):
        return [event for event in self.events[start:end] if event["room_id"] == room_id]

    def state(self, room_id, end=None):
        events = self.timeline(room_id, end=end)
        return {(one["type"], one["state_key"]): one for one in events if "state_key" in one}

    def members(self, room_id, membership="join"):
        state = self.state(room_id).values()
        return [one["state_key"] for one in state if one["content"].get("membership") == membership]

    def count_requests(self, part):
        return sum(part in path for path in self.paths)

    async def handle(self, request):
        self.paths.append(request.path)
        self.tokens.append(request.headers.get("Authorization", "").removeprefix("Bearer "))
        if self.tokens[-1] in self.expired_tokens:
            return refuse(401, "M_UNKNOWN_TOKEN")
        for part, respond in self.responses.items():
            if part in request.path:
                response = respond()
                return await response if asyncio.iscoroutine(response) else response
        body, user = await request.read(), request.query.get("user_id", self.account)
        match re.sub(r"^/_matrix/\w+/\w+/", "", request.path).rstrip("/").split("/"):
            case ["media", "download", _, name]:
                return web.Response(body=self.media[name])
            case ["upload"]:
                self.media["upload"] = body
                found = {"content_uri": "mxc://example.org/upload"}
            case _ if not all(request.query.get(key, "0").isdigit() for key in POSITIONS):
                return refuse(400, "M_UNKNOWN")
            case ["sync"]:
                found = await self._sync(user, request.query)
            case ["rooms", room_id, "send", kind, txn_id]:
                found = self._send(room_id, user, kind, json.loads(body), txn_id)
            case ["rooms", room_id, "leave" as membership] | ["join" as membership, room_id]:
                found = self.set_member(room_id, user, membership)
            case ["rooms", room_id, *path]:
                found = self._read_room(room_id, path, request.query)
            case path:
                found = self._serve_user(user, path, json.loads(body or "{}"), request.query)
        return refuse(404, "M_NOT_FOUND") if found is None else web.json_response(found)

    def _send(self, room_id, user, kind, content, txn_id):
        known = {} if self.event_of_transaction is None else self.event_of_transaction
        if txn_id not in known:
            known[txn_id] = self.add(room_id, user, kind, content)
        return known[txn_id]

    def _read_room(self, room_id, path, query):
        state, found = self.state(room_id), {}
        match path:
            case ["state"]:
                found = list(state.values())
            case ["state", kind, *key]:
                found = state.get((kind, "".join(key)), {}).get("content")
            case ["joined_members"]:
                found = {"joined": {user: {} for user in self.members(room_id)}}
            case ["members"]:
                found = {"chunk": [event for event in state.values() if event["type"] == MEMBER]}
            case ["event", event_id]:
                found = self.events[int(event_id[2:])]
            case ["context", event_id]:
                found["events_before"] = self.timeline(room_id, end=int(event_id[2:]))[::-1]
                found["state"] = list(self.state(room_id, int(event_id[2:])).values())
            case ["redact", _, txn_id]:
                found = {"event_id": f"${txn_id}"}
            case ["relations", *_]:
                found = {"chunk": self.timeline(room_id)[::-1]}
            case ["messages"]:
                span = self._read_span(room_id, query)
                found = {"chunk": self.timeline(room_id, *span)[::-1]}
                if "from" in query and len(found["chunk"]) > PAGE_EVENTS:
                    del found["chunk"][PAGE_EVENTS:]
                    found["end"] = self._token_before(found["chunk"][-1])
        return found

    def _read_span(self, room_id, query):
        start, end = int(query.get("to", 0)), int(query.get("from", len(self.events)))
        if self.has_counter_paging:  # an event's number is the position after it
            if start and self.events[start - 1]["room_id"] != room_id:
                start = 0
            if "from" in query:
                end -= 1
        return start, end

    def _token_before(self, event):
        index = int(event["event_id"][2:])
        return str(index + 1 if self.has_counter_paging else index)

    def _serve_user(self, user, path, body, query):
        match path:
            case ["login"] | ["account", "whoami"]:
                return {"user_id": user, "device_id": query.get("device_id"), "access_token": "t"}
            case ["joined_rooms"]:
                return {"joined_rooms": self._list_rooms(user)}
            case ["user", _, "account_data", kind]:
                self.account_data[user, kind] = body or self.account_data.get((user, kind))
                return self.account_data[user, kind]
            case ["keys", "query" | "claim"]:
                return self.keys
            case ["keys", "upload"] if "device_keys" in body:
                self.publish_device(body["device_keys"], body["fallback_keys"])
            case ["sendToDevice", kind, _]:
                self._record_to_devices(user, kind, body["messages"])
        return {}

    def _record_to_devices(self, sender, kind, messages):
        for owner, devices in messages.items():
            for device, content in devices.items():
                if kind in ("m.room.encrypted", "m.key.verification.cancel"):
                    self.to_devices[owner, device].append({"sender": sender, "content": content})
                elif kind == "m.room_key.withheld":
                    self.withheld.append((owner, device, content["code"]))

    def publish_device(self, device_keys, fallback_keys):
        user, device = device_keys["user_id"], device_keys["device_id"]
        self.keys["device_keys"][user][device] = device_keys
        self.keys["one_time_keys"][user][device] = fallback_keys

    def _list_rooms(self, user):
        rooms = {event["room_id"] for event in self.events}
        return sorted(room_id for room_id in rooms if user in self.members(room_id))

    async def _sync(self, user, query):
        since, rooms = int(query.get("since", 0)), {}
        while since == len(self.events) and int(query["timeout"]) >= 1000:
            self._changed.clear()
            await self._changed.wait()
        for room_id in self._list_rooms(user):
            if events := self.timeline(room_id, since):
                latest = events[-SYNC_EVENTS:]
                gap = {"limited": latest != events, "prev_batch": self._token_before(latest[0])}
                rooms[room_id] = {"timeline": {"events": latest, **gap}}
        return {
            "next_batch": str(len(self.events)),
            "rooms": {"join": rooms},
            "to_device": {"events": self.timeline(None, since)},
            "device_one_time_keys_count": {"signed_curve25519": 50},
        }
