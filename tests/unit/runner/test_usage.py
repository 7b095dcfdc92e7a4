"""Charge each turn its own cost, however an agent counts across its processes."""

import pytest

from corral.runner.acp.session.usage import add_usage, take_unreported
from corral.runner.vendors.registry import find_vendor

CLAUDE = "@agentclientprotocol/claude-agent-acp"


@pytest.mark.parametrize(
    ("version", "processes", "charged"),
    [
        ("0.49.0", [[3], [3], [5, 6]], [3, 3, 5, 1]),
        ("0.49.0", [[1], [4]], [1, 4]),
        ("0.52.0", [[1], [4]], [1, 4]),
        ("0.101.0", [[3], [6], [11, 12]], [3, 3, 5, 1]),
        ("0.101.0", [[3], [5, 7], [5], [9]], [3, 2, 2, 2, 4]),  # the second was killed
        ("0.101.0", [[3], [3], [6]], [3, 3, 3]),  # the first was killed
        ("unknown", [[3], [3], [5]], [3, 3, 5]),
        ("unknown", [[3], [6], [7]], [3, 3, 1]),
    ],
)
def test_a_total_across_restarts(version, processes, charged):
    usage, found = {}, []
    resets = find_vendor(CLAUDE, version).resets_cost
    for totals in processes:
        usage |= {"restarted": True, "prompted": True}
        for total in totals:
            add_usage(usage, {"cost": {"amount": total}}, resets=resets)
            found.append(take_unreported(usage))
    assert found == charged


def test_a_total_that_is_repeated_while_the_session_loads_costs_nothing():
    usage = {"amount": 3, "cost": 3, "restarted": True, "prompted": False}
    add_usage(usage, {"cost": {"amount": 3}})
    assert take_unreported(usage) == 0
