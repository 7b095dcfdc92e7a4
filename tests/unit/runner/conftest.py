"""Fixtures for all of the runner's tests."""

import pytest

from tests.harness.clock import MovableClock


@pytest.fixture
def clock(monkeypatch):
    made = MovableClock(monkeypatch)
    yield made
    made.resume()  # other fixtures may need their timers to stop
