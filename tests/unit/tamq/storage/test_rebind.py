"""`tamq rebind` moves only an open message, and only away from a session that has ended."""

import pytest

from corral.tamq.errors import InvalidStateError
from corral.tamq.protocol.requests import Rebind
from corral.tamq.storage import admission, messages
from tests.unit.tamq.queue import PEER
from tests.unit.tamq.storage.test_messages import NOW, TIMES, Store


async def test_only_an_orphaned_message_moves(tmp_path):
    async with messages.open_writer(tmp_path / "queue.db") as writer:
        store = Store(writer)
        first = await store.register("a")
        message = (await store.send()).message
        second = await store.register("b")
        request = Rebind(message.id, second.endpoint_id, "ada", "test")

        def rebind(conn):
            return admission.rebind(conn, request, PEER, TIMES, NOW)

        with pytest.raises(InvalidStateError, match="live session"):
            await writer.submit(rebind)
        await store.gone(first)
        assert (await writer.submit(rebind)).message.endpoint_id == second.endpoint_id
        await writer.submit(lambda conn: messages.acknowledge(conn, message.id, NOW))
        with pytest.raises(InvalidStateError, match="needs an open one"):
            await writer.submit(rebind)
