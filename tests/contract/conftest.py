"""Fixtures that select the servers and protocols for the contract tests."""

import functools
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from blockbuster import BlockBuster

from corral.core import crashpoints
from corral.local.servers.redis import find_servers
from corral.local.stack.topology import passable_base
from tests import suites
from tests.contract.kit import EVERY, PAIRS, Backend

_find_servers_once = functools.cache(find_servers)  # it runs each server's program


def _found(backend: Backend) -> Backend:
    if backend.server not in _find_servers_once():
        pytest.skip(f"no {backend.server} server on this machine")
    return backend


@pytest.fixture(params=suites.mark_servers("backend", PAIRS), ids=str)
def backend(request: pytest.FixtureRequest) -> Backend:
    """Redis with RESP2, then Valkey with RESP3."""
    return _found(request.param)


@pytest.fixture(params=suites.mark_servers("every_backend", EVERY), ids=str)
def every_backend(request: pytest.FixtureRequest) -> Backend:
    """Each server with each protocol."""
    return _found(request.param)


@pytest.fixture(params=PAIRS[:1], ids=str)
def one_backend(request: pytest.FixtureRequest) -> Backend:
    """One pair, for what no server and no protocol has a part in."""
    return _found(request.param)


@pytest.fixture
def reachable() -> Iterator[Path]:
    """A folder that other users can enter; what is above `tmp_path`, every other pytest closes."""
    folder = passable_base("corral-")
    yield folder
    shutil.rmtree(folder)


AtPoint = Callable[[str, Callable[[], object]], None]


@pytest.fixture
def at_point(blockbuster: BlockBuster) -> Iterator[AtPoint]:
    """`at_point(name, action)`: the action happens, whole, when this process next passes a point.

    It may block: what happens elsewhere at that instant, not what the daemon does.
    """

    def set_up(point: str, action: Callable[[], object]) -> None:
        waiting = [action]

        def passed(name: str) -> None:
            if name == point and waiting:
                blockbuster.deactivate()
                try:
                    waiting.pop()()
                finally:
                    blockbuster.activate()

        crashpoints.set_observer(passed)

    yield set_up
    crashpoints.disarm()
