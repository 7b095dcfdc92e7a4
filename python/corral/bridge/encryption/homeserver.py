"""The homeserver's key, device and to-device endpoints, called as one ghost.

Responses stay plain JSON: signatures cover fields that typed models would drop.
"""

import json
import random
from collections.abc import Callable, Collection, Mapping
from typing import Final
from urllib.parse import quote

from mautrix.api import Method

from corral.bridge.encryption import protocol
from corral.bridge.encryption.protocol import Device, Json, section
from corral.bridge.matrix import room_state
from corral.bridge.matrix.api import Api, BadResponseError, HomeserverError, read_optional
from corral.bridge.matrix.devices import DEVICE_NAME
from corral.bridge.matrix.sync import SYNC_WAIT_S
from corral.core.ids import new_uuid

FEDERATION_TIMEOUT_MS: Final = 5_000
REVISION_TYPE: Final = "corral.encryption.revision"
_VISIBLE_TO_INVITED: Final = ("invited", "shared", "world_readable")
_ONLY_TO_DEVICE: Final = json.dumps(
    {"room": {"rooms": []}, "presence": {"types": []}, "account_data": {"types": []}}
)


def is_refusal(error: HomeserverError) -> bool:
    """Whether a retry would get the same response."""
    return error.http_status in {400, 401, 403, 404, 405}


class KeyClient:
    """`connect` returns an `Api` for an access token. Methods raise `REQUEST_ERRORS`."""

    def __init__(self, connect: Callable[[str], Api], token: str, user_id: str) -> None:
        self.user_id = user_id
        self._connect = connect
        self._token = token
        self._api = connect(token)
        self._identity = {"user_id": user_id}
        self._revision_path = f"user/{quote(user_id, safe='')}/account_data/{REVISION_TYPE}"

    async def request(
        self, method: Method, path: str, body: Json | None = None, **query: str
    ) -> Json:
        response: Json = await self._api.request(
            method, f"_matrix/client/v3/{path}", content=body, query_params=self._identity | query
        )
        return response

    async def as_device(self, device_id: str) -> KeyClient:
        """Create the device if necessary, and return a client that acts as it."""
        client = KeyClient(self._connect, self._token, self.user_id)
        client._identity["device_id"] = device_id
        try:
            await self.request(Method.PUT, f"devices/{device_id}", {"display_name": DEVICE_NAME})
            whoami = await client.request(Method.GET, "account/whoami")
            if whoami.get("device_id") == device_id:
                return client
        except HomeserverError as error:
            if not is_refusal(error):
                raise
        # Older homeservers let an appservice use a device only by logging in.
        login = {
            "type": "m.login.application_service",
            "identifier": {"type": "m.id.user", "user": self.user_id},
            "device_id": device_id,
            "initial_device_display_name": DEVICE_NAME,
        }
        token = (await self.request(Method.POST, "login", login))["access_token"]
        client._api = self._connect(token)
        client._identity = {}
        return client

    async def sync(self, since: str | None, *, wait: bool = True) -> Json:
        """Fetch to-device messages. The homeserver deletes those up to `since`."""
        timeout_ms = SYNC_WAIT_S * 1000 if wait else 0
        # Synapse caches the response to an identical request, with outdated key counts.
        timeout_ms += random.randrange(500)
        query = {"timeout": str(timeout_ms), "filter": _ONLY_TO_DEVICE, "set_presence": "offline"}
        if since is not None:
            query["since"] = since
        return await self.request(Method.GET, "sync", None, **query)

    async def query_keys(self, users: Collection[str]) -> Json:
        if not users:
            return {}
        body = {"device_keys": {user: [] for user in users}, "timeout": FEDERATION_TIMEOUT_MS}
        return await self.request(Method.POST, "keys/query", body)

    async def list_devices(self, user_id: str) -> set[Device]:
        return protocol.parse_devices(await self.query_keys([user_id]), [user_id])

    async def claim_keys(self, devices: Collection[Device]) -> Json:
        if not devices:
            return {}
        body = protocol.claim_request(devices) | {"timeout": FEDERATION_TIMEOUT_MS}
        return await self.request(Method.POST, "keys/claim", body)

    async def send_to_devices(
        self, messages: Mapping[Device, Json], kind: str = protocol.ENCRYPTED
    ) -> None:
        path = f"sendToDevice/{kind}/{new_uuid()}"
        await self.request(Method.PUT, path, {"messages": protocol.by_device(messages)})

    async def encryption_settings(self, room_id: str) -> Json | None:
        """The content of the room's `m.room.encryption` event; None if it is not encrypted."""
        content = await self._state(room_id, "m.room.encryption")
        # Dendrite can respond with a member event instead of 404.
        if content and "membership" in content and "algorithm" not in content:
            return None
        return content

    async def list_own_events(self, room_id: str) -> list[Json]:
        """The ghost's latest events in the room, still encrypted."""
        only = json.dumps({"senders": [self.user_id], "types": [protocol.ENCRYPTED]})
        path = f"rooms/{quote(room_id, safe='')}/messages"
        response = await self.request(Method.GET, path, None, dir="b", limit="500", filter=only)
        events = map(section, response.get("chunk", ()))
        return [event for event in events if event.get("sender") == self.user_id]

    async def list_readers(self, room_id: str) -> frozenset[str]:
        """The joined members, and the invited ones unless the room hides its history from them."""
        path = f"rooms/{quote(room_id, safe='')}/members"
        response = await self.request(Method.GET, path, None, not_membership="leave")
        members = {
            event["state_key"]: section(event, "content").get("membership")
            for event in response["chunk"]
        }
        allowed = ["join"]
        if "invite" in members.values():
            history = section(await self._state(room_id, "m.room.history_visibility"))
            if history.get("history_visibility", "shared") in _VISIBLE_TO_INVITED:
                allowed.append("invite")
        return frozenset(user for user, membership in members.items() if membership in allowed)

    async def fetch_membership(self, room_id: str, user_id: str) -> object:
        """None if the user has never been in the room, nor been invited or banned."""
        return section(await self._state(room_id, "m.room.member", user_id)).get("membership")

    async def _state(self, room_id: str, kind: str, key: str = "") -> Json | None:
        path = f"rooms/{quote(room_id, safe='')}/state"
        content = await read_optional(
            self.request(Method.GET, f"{path}/{kind}/{quote(key, safe='')}")
        )
        if content is None or room_state.fits_type(kind, content):
            return content
        events = (await self.request(Method.GET, path))["chunk"]
        if not isinstance(events, list):  # which must not pass for an unencrypted room
            raise BadResponseError("the room's state is not a list")
        return room_state.find_content(events, kind, key)

    async def fetch_revision(self) -> int:
        """The newest revision of the key state that was announced to the homeserver."""
        stored = await read_optional(self.request(Method.GET, self._revision_path))
        revision = section(stored).get("revision")
        return revision if isinstance(revision, int) else 0

    async def announce_revision(self, revision: int) -> None:
        """Call this only after the revision is committed."""
        await self.request(Method.PUT, self._revision_path, {"revision": revision})
