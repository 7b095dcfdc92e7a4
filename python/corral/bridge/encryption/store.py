"""Key state in PostgreSQL. Private keys are stored as vodozemac's encrypted pickles.

Every change to a device or its Olm sessions happens in a transaction that locks the device's row.
"""

import contextlib
import json
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Final

from vodozemac import Account, InboundGroupSession, PickleException, Session

from corral.bridge.connection import Connection
from corral.bridge.encryption.protocol import Identity, RoomKey
from corral.bridge.errors import BridgeError
from corral.bridge.ledger.database import Ledger
from corral.bridge.matrix.devices import generate_device_id
from corral.core.errors import ConfigError
from corral.core.ids import digest
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/encryption.sql")
DEVICE_KEYS_MAX_BYTES: Final = 4_096


class WrongKeyError(ConfigError, BridgeError):
    """The stored keys were encrypted with another `encryption_key`."""

    code: ClassVar[str] = "encryption_key_wrong"


class FencedError(BridgeError):
    """The device has a newer owner, or its state was rolled back. Nothing was changed."""

    code: ClassVar[str] = "device_fenced"


@dataclass
class DeviceState:
    """A row of `bridge_devices`; the migration describes the columns."""

    identity: Identity
    generation: int
    revision: int
    resets: int
    published: bool
    sync_position: str | None

    def replace_device(self, revision: int) -> None:
        """Switch to a new, unpublished device under the same cross-signing keys."""
        self.identity.device_id = generate_device_id()
        self.identity.account = Account()
        self.revision = max(self.revision, revision) + 1
        self.published = False
        self.sync_position = None


class KeyStore:
    """Runs each statement on its own, or all of them in one transaction inside `lock_device`."""

    def __init__(self, ledger: Ledger, secret: str, connection: Connection | None = None) -> None:
        self.ledger = ledger
        self._secret = secret
        self._key = digest("corral.bridge.pickle-key/1", secret)
        self.database = ledger if connection is None else connection

    async def check_key(self) -> None:
        """Raise `WrongKeyError` unless the secret decrypts the stored state."""
        if row := await self.database.fetchrow(SQL["any_device"]):
            self._parse_device(row)

    # ------------------------------------------------------------ devices

    async def load_device(self, user_id: str) -> DeviceState | None:
        row = await self.database.fetchrow(SQL["device"], user_id)
        return self._parse_device(row) if row else None

    async def reload_own_device(self, known: DeviceState) -> DeviceState:
        """Return the current state without a write. Raises `FencedError` as `lock_device` does."""
        row = await self.database.fetchrow(SQL["device"], known.identity.user_id)
        _check_fence(row, known, owner=True)
        return self._parse_device(row)

    async def take_ownership(self, user_id: str) -> DeviceState:
        """Fence the previous owner of the ghost's device. Creates the device if there is none."""
        keys = [Account().pickle(self._key) for _ in range(3)]  # device, master, self-signing
        row = await self.database.fetchrow(
            SQL["take_ownership"], user_id, generate_device_id(), *keys
        )
        return self._parse_device(row)

    @contextlib.asynccontextmanager
    async def lock_device(
        self, known: DeviceState, *, owner: bool
    ) -> AsyncIterator[tuple[KeyStore, DeviceState]]:
        """Lock the device and yield its current state, which is saved when the block ends.

        Raises `FencedError` if the stored device is another one than `known`, is older, or (with
        `owner`) has a new owner.
        """
        user_id = known.identity.user_id
        async with self.ledger.connection() as connection, connection.transaction():
            row = await connection.fetchrow(SQL["lock_device"], user_id)
            _check_fence(row, known, owner=owner)
            state = self._parse_device(row)
            yield KeyStore(self.ledger, self._secret, connection), state
            await connection.execute(
                SQL["save_device"],
                user_id,
                state.identity.device_id,
                state.identity.account.pickle(self._key),
                state.revision,
                state.resets,
                state.published,
                state.sync_position,
            )

    async def renew_cross_signing_keys(self, known: DeviceState) -> tuple[Account, Account]:
        """Commit and return a new master key and self-signing key. Only the owner may."""
        keys = (Account(), Account())
        pickles = [key.pickle(self._key) for key in keys]
        user_id = known.identity.user_id
        async with self.lock_device(known, owner=True) as (store, _):
            await store.database.execute(SQL["save_cross_signing_keys"], user_id, *pickles)
        return keys

    def _parse_device(self, row: Any) -> DeviceState:
        try:
            identity = Identity(
                user_id=row["user_id"],
                device_id=row["device_id"],
                account=Account.from_pickle(row["account"], self._key),
                master=Account.from_pickle(row["master_key"], self._key),
                self_signing=Account.from_pickle(row["self_signing_key"], self._key),
            )
        except PickleException:
            raise WrongKeyError(
                "encryption_key does not decrypt the keys in the ledger",
                hint="restore the original key; if it is lost, run: a2a-bridge reset-encryption",
            ) from None
        return DeviceState(
            identity=identity,
            generation=row["generation"],
            revision=row["revision"],
            resets=row["resets"],
            published=row["published"],
            sync_position=row["sync_position"],
        )

    # ------------------------------------------------------------ Olm sessions

    async def sessions_with(self, device_id: str, peer: str, peer_key: str) -> list[Session]:
        """All sessions with another device, most recently used first."""
        rows = await self.database.fetch(SQL["sessions_with"], device_id, peer, peer_key)
        return [Session.from_pickle(row["session"], self._key) for row in rows]

    async def sessions_by_token(self, device_id: str, tokens: Sequence[str]) -> dict[str, Session]:
        """The sessions whose latest send token is one of `tokens`."""
        rows = await self.database.fetch(SQL["sessions_by_token"], device_id, tokens)
        return {row["send_token"]: Session.from_pickle(row["session"], self._key) for row in rows}

    async def save_session(
        self, device_id: str, peer: str, peer_key: str, session: Session, token: str | None = None
    ) -> None:
        """Store a ratchet. Without `token`, the session keeps its send token."""
        pickle = session.pickle(self._key)
        await self.database.execute(
            SQL["save_session"], device_id, peer, peer_key, session.session_id, pickle, token
        )

    async def retire_sessions(self, device_id: str, peer: str, peer_key: str) -> bool:
        """Stop sending on the sessions with another device. Returns whether there were any."""
        return bool(await self.database.fetch(SQL["retire_sessions"], device_id, peer, peer_key))

    # ------------------------------------------------------------ room keys

    async def save_room_key(self, key: RoomKey) -> None:
        await self.database.execute(
            SQL["save_room_key"],
            *_primary_key(key),
            key.curve25519,
            key.ed25519,
            key.session.pickle(self._key),
            key.session.first_known_index,
            key.verified,
        )
        if not key.device_keys:
            return
        text = json.dumps(key.device_keys)
        if len(text) <= DEVICE_KEYS_MAX_BYTES:
            device_id = key.device_keys["device_id"]
            await self.database.execute(
                SQL["save_device_keys"], key.sender, device_id, key.ed25519, text
            )

    async def save_withheld(self, room_id: str, session_id: str, sender: str) -> None:
        await self.database.execute(SQL["save_withheld"], room_id, session_id, sender)

    async def withheld_for_s(self, room_id: str, session_id: str, sender: str) -> float | None:
        """How long ago the sender withheld the session's key, if it did."""
        age_s: float | None = await self.database.fetchval(
            SQL["withheld_for"], room_id, session_id, sender
        )
        return age_s

    async def add_encrypted_room(self, room_id: str) -> None:
        """From now on, the room's messages pass through the event queue."""
        await self.database.execute(SQL["add_encrypted_rooms"], [room_id])

    async def room_key(self, room_id: str, session_id: str, sender: str) -> RoomKey | None:
        """The key that `sender` shared for a session or, failing that, another user's."""
        row = await self.database.fetchrow(SQL["room_key"], room_id, session_id, sender)
        if row is None:
            return None
        session = InboundGroupSession.from_pickle(row["session"], self._key)
        return RoomKey(
            room_id=room_id,
            sender=row["sender"],
            curve25519=row["curve25519"],
            ed25519=row["ed25519"],
            session=session,
            verified=row["verified"],
        )

    async def event_at(self, key: RoomKey, index: int) -> str | None:
        """The event that used a message index, if any did."""
        event_id: str | None = await self.database.fetchval(
            SQL["event_at"], *_primary_key(key), index
        )
        return event_id

    async def use_index(self, key: RoomKey, index: int, event_id: str) -> bool:
        """Record that an event used a message index of a verified key. False for a replay."""
        first = await self.database.fetchval(SQL["use_index"], *_primary_key(key), index, event_id)
        return bool(first == event_id)


def _check_fence(row: Any, known: DeviceState, *, owner: bool) -> None:
    if (
        row is None
        or row["device_id"] != known.identity.device_id
        or row["revision"] < known.revision
        or (owner and row["generation"] != known.generation)
    ):
        raise FencedError(f"the device of {known.identity.user_id} was changed by another process")


def _primary_key(key: RoomKey) -> tuple[str, str, str]:
    return key.room_id, key.session.session_id, key.sender
