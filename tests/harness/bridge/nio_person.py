"""A person on a real homeserver, played by matrix-nio."""

import io
import secrets

import nio

from corral.local.servers import wait

TIMEOUT_S = 60.0
PASSWORD = "password-of-the-tests"


def ok(response):
    assert not isinstance(response, nio.ErrorResponse), response
    return response


def shown(event):
    """The content that a client displays: for an edit, the new content."""
    return event["content"].get("m.new_content", event["content"])


class NioPerson:
    """Registers on entry. `store`, a folder, turns encryption on."""

    def __init__(self, url, name, store=None):
        self.name = f"{name}-{secrets.token_hex(3)}" if name.isalpha() else name
        config = nio.AsyncClientConfig(encryption_enabled=store is not None)
        self.client = nio.AsyncClient(url, self.name, store_path=str(store or ""), config=config)
        self.timeline = {}

    async def __aenter__(self):
        ok(await self.client.register(self.name, PASSWORD))
        self.user_id = self.client.user_id
        await self.sync(0)
        return self

    async def __aexit__(self, *_):
        await self.close()

    async def close(self):
        await self.client.close()
        if self.client.store:
            self.client.store.database.close()

    async def sync(self, timeout_ms=500):
        only = {"room": {"timeline": {"limit": 200}}}
        response = ok(await self.client.sync(timeout_ms, sync_filter=only))
        for room_id, room in response.rooms.join.items():
            self.timeline.setdefault(room_id, []).extend(one.source for one in room.timeline.events)
        if self.client.should_upload_keys:
            ok(await self.client.keys_upload())
        if self.client.should_query_keys:
            ok(await self.client.keys_query())

    async def until(self, condition, what, timeout_s=TIMEOUT_S):
        """Sync until `condition()` is true, and return its value."""

        async def check():
            if not condition():
                await self.sync()
            return condition()

        return await wait.until_async(check, timeout_s, what)

    async def room(self, *ghosts, **options):
        """Create a room and wait for the invited ghosts to join."""
        room_id = ok(await self.client.room_create(invite=ghosts, **options)).room_id
        for ghost in ghosts:
            await self.membership(room_id, ghost, "join")
        return room_id

    async def membership(self, room_id, user, wanted):
        """Wait until `user` has this membership; return the member event's content."""

        def current():
            own = [one for one in self.timeline.get(room_id, []) if one.get("state_key") == user]
            return own and own[-1]["content"]["membership"] == wanted and own[-1]["content"]

        return await self.until(current, f"membership {wanted} of {user}")

    async def send(self, room_id, content, kind="m.room.message"):
        sent = await self.client.room_send(room_id, kind, content, ignore_unverified_devices=True)
        return ok(sent).event_id

    async def say(self, room_id, body, *, mention=(), reply_to=None, thread=None, **fields):
        content = {"msgtype": "m.text", "body": body, "m.mentions": {"user_ids": list(mention)}}
        relation = {"m.in_reply_to": {"event_id": reply_to or thread}}
        if thread:
            relation |= {
                "rel_type": "m.thread",
                "event_id": thread,
                "is_falling_back": not reply_to,
            }
        if reply_to or thread:
            content["m.relates_to"] = relation
        return await self.send(room_id, content | fields)

    async def upload(self, data, media_type):
        response, _ = await self.client.upload(io.BytesIO(data), media_type, filesize=len(data))
        return ok(response).content_uri

    def messages(self, room_id, sender):
        events = self.timeline.get(room_id, [])
        return [one for one in events if (one["sender"], one["type"]) == (sender, "m.room.message")]

    async def sees(self, room_id, sender, text):
        """Wait for a message or edit from `sender` that contains `text`."""

        def matching():
            return [one for one in self.messages(room_id, sender) if text in shown(one)["body"]]

        return (await self.until(matching, f"{text!r} from {sender}"))[0]
