"""The Matrix client with encryption: the one place where outgoing content becomes ciphertext."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from corral.bridge.encryption import attachments
from corral.bridge.encryption.homeserver import KeyClient
from corral.bridge.encryption.inbound import Failure
from corral.bridge.encryption.protocol import ENCRYPTED
from corral.bridge.encryption.service import Encryption, Ghost
from corral.bridge.matrix.client import MatrixRooms, Options
from corral.bridge.ports import (
    Content,
    JoinResult,
    PostResult,
    Problem,
    Reader,
    Unreachable,
    Uploaded,
    UploadResult,
)
from corral.core.errors import CorralError


class EncryptingRooms(MatrixRooms):
    """Sends plaintext only if the homeserver has just confirmed that the room is unencrypted."""

    def __init__(self, options: Options, encryption: Encryption) -> None:
        # Joining in the middle of a send would skip that check.
        super().__init__(replace(options, join_on_demand=False))
        self.encryption = encryption

    async def send_moved(
        self, ghost: str, room_id: str, txn_id: str, content: Content, asked: tuple[str, str]
    ) -> PostResult:
        """The asker gets the key too: they may enter the new room only after the reply."""
        return await self.send(ghost, room_id, txn_id, "m.room.message", content, asked)

    async def send(
        self,
        ghost: str,
        room_id: str,
        txn_id: str,
        event_type: str,
        content: Content,
        asked: tuple[str, str] | None = None,
    ) -> PostResult:
        """A retry is encrypted afresh. The transaction id still makes it one event."""
        if event_type == "m.reaction":
            # Its relation is readable anyway. Encrypted, its removal shows as a deleted message.
            return await super().send(ghost, room_id, txn_id, event_type, content)

        async def encrypt(keys: Ghost) -> tuple[str, Content]:
            if not await keys.rooms.is_encrypted(room_id):
                return event_type, content
            guests = []
            if asked:
                old_room_id, asker = asked
                guests = await _list_guests(keys.client, room_id, old_room_id, asker)
            encrypted = await keys.rooms.encrypt(room_id, event_type, content, guests)
            return ENCRYPTED, {**encrypted, **_pick_push_fields(content)}

        event = await self._with_keys(ghost, encrypt)
        if not isinstance(event, tuple):
            return event
        sent_type, sent_content = event
        return await super().send(ghost, room_id, txn_id, sent_type, sent_content)

    async def check_reader(
        self, ghost: str, room_id: str, user_id: str, since_s: float
    ) -> Reader | Problem:
        async def check(keys: Ghost) -> Reader:
            if not await keys.rooms.is_encrypted(room_id):
                return Reader.READY
            return await keys.rooms.check_reader(room_id, user_id, since_s)

        return await self._with_keys(ghost, check)

    async def upload(
        self, ghost: str, data: bytes, media_type: str, name: str, room_id: str | None = None
    ) -> UploadResult:
        encrypted: bool | Problem = False
        if room_id is not None:
            encrypted = await self._encrypts_files(ghost, room_id)
        if not isinstance(encrypted, bool):
            return encrypted
        if not encrypted:
            return await super().upload(ghost, data, media_type, name)
        # The base class would replace an empty upload, and break its hash.
        ciphertext, file = await asyncio.to_thread(attachments.encrypt, data or b"\n")
        uploaded = await super().upload(ghost, ciphertext, "application/octet-stream", "encrypted")
        if not isinstance(uploaded, Uploaded):
            return uploaded
        return Uploaded(uploaded.uri, file | {"url": uploaded.uri})

    async def _encrypts_files(self, ghost: str, room_id: str) -> bool | Problem:
        """Whether a file for the room must be encrypted."""
        encrypted = await self._with_keys(ghost, lambda keys: keys.rooms.is_encrypted(room_id))
        if encrypted is not False:
            return encrypted
        # After an upgrade the file goes to the new room, which may be encrypted.
        tombstone = await self.state(ghost, room_id, "m.room.tombstone")
        return bool(tombstone) if isinstance(tombstone, dict) else tombstone

    async def accept(self, ghost: str, room_id: str, via: str | None = None) -> JoinResult:
        """Join only once the device is published, so that clients encrypt for it."""
        ready = await self._with_keys(ghost, lambda keys: keys.olm.wait_until_ready())
        if isinstance(ready, Problem):
            return ready
        joined = await super().accept(ghost, room_id, via)
        if not isinstance(joined, Problem):  # record an encrypted room before its first message
            await self._with_keys(ghost, lambda keys: keys.rooms.is_encrypted(room_id))
        return joined

    async def decrypt(self, ghost: str, event: dict[str, Any]) -> dict[str, Any] | Problem:
        """Decrypt an event if its key is known."""
        if event.get("type") != ENCRYPTED:
            return event
        decrypted = await self._with_keys(ghost, lambda _: self.encryption.decrypt(event))
        return event if isinstance(decrypted, Failure) else decrypted

    async def _with_keys[T](self, ghost: str, work: Callable[[Ghost], Awaitable[T]]) -> T | Problem:
        try:
            return await self._call(ghost, lambda _: work(self.encryption.ghosts[ghost]))
        except CorralError as error:
            return Unreachable(error.code)


def _pick_push_fields(content: Content) -> Content:
    """Return what the homeserver's push rules must see in the clear.

    Without it, every encrypted notice notifies, and no encrypted edit does.
    """
    if content.get("msgtype") == "m.notice":
        return {"msgtype": "m.notice"}
    if "m.new_content" in content and content.get("m.mentions"):
        return {"m.mentions": content["m.mentions"]}
    return {}


async def _list_guests(client: KeyClient, room_id: str, old_room_id: str, asker: str) -> list[str]:
    """The asker, if they are still in the old room and have yet to enter the new one."""
    in_old_room = await client.fetch_membership(old_room_id, asker)
    in_new_room = await client.fetch_membership(room_id, asker)
    return [asker] if in_old_room == "join" and in_new_room is None else []
