"""Fixtures: a model deployment and an empty ledger. Every model is closed after its test."""

import sqlite3
from collections.abc import Iterator

import pytest

from corral.cowboy.engine.store import RowCounter, SourceLedger
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.driver import open_database
from tests.unit.cowboy.engine.samples import SOURCE


@pytest.fixture(autouse=True)
def _close_models() -> Iterator[None]:
    yield
    while ModelDeployment.open_ones:
        ModelDeployment.open_ones[-1].close()


@pytest.fixture
def model() -> ModelDeployment:
    return ModelDeployment()


@pytest.fixture
def conn() -> Iterator[sqlite3.Connection]:
    conn = open_database()
    yield conn
    conn.close()


@pytest.fixture
def ledger(conn: sqlite3.Connection) -> SourceLedger:
    ledger = SourceLedger(SOURCE, RowCounter())
    ledger.bind(conn)
    ledger.load_position()
    return ledger
