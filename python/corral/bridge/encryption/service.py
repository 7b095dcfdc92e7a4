"""Assemble encryption for one bridge process.

Every worker can encrypt. Only the process that accepts transactions owns the devices and drains
the event queue.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Final

import aiohttp

from corral.bridge.encryption import inbound
from corral.bridge.encryption.device import DeviceOwner
from corral.bridge.encryption.event_queue import Admit, EventQueue, QueueOptions
from corral.bridge.encryption.homeserver import SYNC_WAIT_S, KeyClient
from corral.bridge.encryption.metrics import EncryptionMetrics
from corral.bridge.encryption.outbound import RoomEncryptor
from corral.bridge.encryption.protocol import Json
from corral.bridge.encryption.store import SQL, KeyStore
from corral.bridge.encryption.to_device import OlmSender
from corral.bridge.errors import LedgerError
from corral.bridge.ledger.database import Ledger
from corral.bridge.matrix.api import Api
from corral.bridge.settings import BridgeSettings
from corral.core.metrics import Metrics

CONNECT_TIMEOUT_S: Final = 10.0
LEADER_POLL_S: Final = 0.5
PURGE_INTERVAL_S: Final = 3_600.0
EVENT_RETENTION: Final = timedelta(hours=48)  # of ids; longer than catch-up can look back
ROOM_KEY_RETENTION: Final = timedelta(days=90)  # after the last use
ROOM_KEYS_PER_SENDER: Final = 10_000
SESSIONS_PER_DEVICE: Final = 50
SESSIONS_PER_USER: Final = 1_000


@contextlib.asynccontextmanager
async def key_clients(settings: BridgeSettings) -> AsyncIterator[dict[str, KeyClient]]:
    """A client for each agent. The pool is unlimited because each sync holds a connection."""
    timeout = aiohttp.ClientTimeout(SYNC_WAIT_S + settings.request_timeout_s, CONNECT_TIMEOUT_S)
    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(timeout=timeout, connector=connector) as http:
        yield {
            agent: KeyClient(
                lambda token: Api(settings.homeserver_url, token, http),
                settings.as_token.get_secret_value(),
                f"@{settings.localpart(agent)}:{settings.server_name}",
            )
            for agent in settings.agents
        }


def key_store(settings: BridgeSettings, ledger: Ledger) -> KeyStore:
    if settings.encryption_key is None:
        raise ValueError("encryption_key is not set")
    return KeyStore(ledger, settings.encryption_key.get_secret_value())


@dataclass(frozen=True)
class Ghost:
    client: KeyClient
    olm: OlmSender
    rooms: RoomEncryptor


class Encryption:
    """`ignores(sender, room_id)` is true for events that the intake would not read anyway."""

    def __init__(
        self,
        settings: BridgeSettings,
        ledger: Ledger,
        clients: dict[str, KeyClient],
        metrics: Metrics,
        ignores: Callable[[str, str], object],
    ) -> None:
        self._ledger = ledger
        self.store = key_store(settings, ledger)
        self._owners: list[DeviceOwner] = []
        own = frozenset(client.user_id for client in clients.values())
        counts = EncryptionMetrics(metrics)
        self.ghosts: dict[str, Ghost] = {}
        for agent, client in clients.items():
            olm = OlmSender(client, self.store)
            rooms = RoomEncryptor(client, self.store, olm, own, counts)
            self.ghosts[agent] = Ghost(client, olm, rooms)
        options = QueueOptions(
            settings.encryption_queue_capacity,
            settings.encryption_key_wait_s,
            lambda sender, room_id: sender in own or bool(ignores(sender, room_id)),
            lambda: min((owner.receiving_s for owner in self._owners), default=0.0),
        )
        self.queue = EventQueue(ledger, options, self.decrypt, counts)
        counts.devices_down.set_function(
            lambda: sum(not device.receiving_s for device in self._owners)
        )

    async def check_key(self) -> None:
        """Wait for the database. Raises `WrongKeyError` if it was written with another key."""
        while True:
            with contextlib.suppress(LedgerError):
                return await self.store.check_key()
            await asyncio.sleep(LEADER_POLL_S)

    async def decrypt(self, event: Json) -> Json | inbound.Failure:
        client = next(iter(self.ghosts.values())).client  # any user may query device keys
        return await inbound.decrypt(self.store, client.list_devices, event)

    async def run(
        self, leader: asyncio.Event, register: Callable[[str], Awaitable[object]], admit: Admit
    ) -> None:
        """Run the background work until cancelled."""
        async with asyncio.TaskGroup() as group:
            for ghost in self.ghosts.values():
                group.create_task(ghost.rooms.resend_keys())
            await self._lead(leader, register, admit)

    async def _lead(
        self, leader: asyncio.Event, register: Callable[[str], Awaitable[object]], admit: Admit
    ) -> None:
        """Own the devices and drain the queue whenever `leader` is set."""
        while True:
            await leader.wait()
            self._owners = [
                DeviceOwner(
                    ghost.client,
                    self.store,
                    register=partial(register, agent),
                    keys_arrived=self.queue.wake,
                    session_broken=ghost.olm.session_broken,
                )
                for agent, ghost in self.ghosts.items()
            ]
            async with asyncio.TaskGroup() as group:
                work = [self.queue.run(admit), self._purge()]
                work += [owner.run() for owner in self._owners]
                work += [ghost.olm.repair_sessions() for ghost in self.ghosts.values()]
                tasks = [group.create_task(coroutine) for coroutine in work]
                while leader.is_set():  # noqa: ASYNC110  an Event cannot be awaited to clear
                    await asyncio.sleep(LEADER_POLL_S)
                for task in tasks:
                    task.cancel()
            self._owners = []

    async def _purge(self) -> None:
        execute = self._ledger.execute
        while True:
            with contextlib.suppress(LedgerError):
                await execute(SQL["purge_events"], EVENT_RETENTION)
                await execute(SQL["purge_room_keys"], ROOM_KEY_RETENTION, ROOM_KEYS_PER_SENDER)
                await execute(SQL["purge_sessions"], SESSIONS_PER_DEVICE, SESSIONS_PER_USER)
            await asyncio.sleep(PURGE_INTERVAL_S)
