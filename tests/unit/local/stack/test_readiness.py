"""A readiness check gives an answer, whenever its server dies."""

from unittest.mock import AsyncMock, Mock

import asyncpg

from corral.local.stack.bridge import BridgeStack


async def test_postgres_is_not_ready_if_it_dies_during_the_check(monkeypatch):
    connection = Mock(close=AsyncMock(side_effect=[None, BrokenPipeError]))
    monkeypatch.setattr(asyncpg, "connect", AsyncMock(return_value=connection))
    assert await BridgeStack._postgres_ready(Mock(known_databases=()))
    assert not await BridgeStack._postgres_ready(Mock(known_databases=()))
