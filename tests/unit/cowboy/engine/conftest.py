"""Close the worlds that a test created."""

from collections.abc import Iterator

import pytest

from tests.unit.cowboy.engine.world import World


@pytest.fixture(autouse=True)
def _worlds_end() -> Iterator[None]:
    yield
    while World.open_ones:
        World.open_ones[-1].close()
