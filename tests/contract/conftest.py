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
from tests.contract.live import Live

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


@pytest.fixture
def live(tmp_path: Path) -> Iterator[Live]:
    """A running TAMQ, ready for live sessions."""
    with Live(tmp_path) as made:
        made.tamq.start()
        yield made


AtPoint = Callable[..., None]


@pytest.fixture
def at_point(blockbuster: BlockBuster) -> Iterator[AtPoint]:
    """`at_point(name, action, nth)`: the action happens, whole, at this process's nth pass.

    It may block: what happens elsewhere at that instant, not what the daemon does.
    """

    def set_up(point: str, action: Callable[[], object], nth: int = 1) -> None:
        passes = 0

        def passed(name: str) -> None:
            nonlocal passes
            passes += name == point
            if name == point and passes == nth:
                blockbuster.deactivate()
                try:
                    action()
                finally:
                    blockbuster.activate()

        crashpoints.set_observer(passed)

    yield set_up
    crashpoints.disarm()
