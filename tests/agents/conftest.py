"""Every run tests each agent's current version. The seed chooses among the older ones' cases."""

import pytest

from tests.harness.agents.lab import OLDER_AGENTS


def pytest_itemcollected(item):
    if hasattr(item, "callspec") and item.callspec.params.get("agent") in OLDER_AGENTS:
        item.add_marker(pytest.mark.variant(every=4))
