"""The local Synapse delivers an event that arrives just as its retries end."""

import pytest

from corral.bridge.appservice.registration import build_document
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.ports import Joined
from corral.local.servers import wait
from corral.local.servers.matrix_client import Person
from corral.local.servers.synapse import Options, Synapse
from tests.harness.bridge.homeserver import (
    OPEN_REGISTRATION,
    Endpoint,
    client_options,
    held_back,
    registration,
)

TIMEOUT_S = 30.0
# Delays the first read that finds no backlog, until another transaction is stored.
SLOW_READ = """
from pathlib import Path

class SlowRead:
    def __init__(self, config, api):
        read, marker = api._store.get_oldest_unsent_txn, Path(config["marker"])

        async def read_slowly(service):
            found = await read(service)
            if not found and not marker.exists():
                marker.touch()
                while not await read(service):
                    await api.sleep(0.01)
            return found

        api._store.get_oldest_unsent_txn = read_slowly
"""


@pytest.mark.suite("quick")
async def test_a_message_sent_as_the_backlog_empties_is_delivered(tmp_path, synapse_python):
    endpoint, marker = Endpoint(), tmp_path / "backlog-empty"
    (tmp_path / "modules").mkdir()
    (tmp_path / "modules" / "slow_read.py").write_text(SLOW_READ)
    modules = [
        {"module": "synapse_module.QuickRetries", "config": {"first_ms": 100, "max_ms": 500}},
        {"module": "slow_read.SlowRead", "config": {"marker": str(marker)}},
    ]
    options = Options(
        registrations=[build_document(registration(endpoint.port))],
        settings={"modules": modules},
        overrides=OPEN_REGISTRATION,
    )
    with Synapse(tmp_path, options, synapse_python) as server:
        async with (
            Person(server.url, "alice") as alice,
            MatrixRooms(client_options(server, endpoint.port)) as rooms,
        ):
            scout = [rooms.user_id("scout")]
            await alice.register()
            room_id = await alice.create_room(invite=scout)
            assert await rooms.join("scout", room_id) == Joined()
            first = await alice.say(room_id, "first", mention=scout)
            await held_back(server, first)
            async with endpoint.serving():
                await wait.until_true(marker.exists, TIMEOUT_S, "an empty backlog")
                second = await alice.say(room_id, "second", mention=scout)
                await wait.until_true(
                    lambda: len(endpoint.admission.mentions) > 1, TIMEOUT_S, "the second message"
                )
    assert [mention.event_id for mention in endpoint.admission.mentions] == [first, second]
