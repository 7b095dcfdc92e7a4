"""Charge each turn its own cost, however an agent counts across its processes."""

import json

import pytest

from corral.runner.spending.usage import add_usage, take_unreported
from corral.runner.vendors.registry import find_vendor

CLAUDE = "@agentclientprotocol/claude-agent-acp"


@pytest.mark.parametrize(
    ("version", "processes", "charged"),
    [
        ("0.49.0", [[3], [3], [5, 6]], [3, 3, 5, 1]),
        ("0.49.0", [[1], [4]], [1, 4]),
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


@pytest.mark.parametrize(
    ("saved", "total", "charged"),
    [
        ([], 0.24, 0.24),  # killed before it had saved anything
        ([0.02, 0.05], 0.29, 0.24),  # killed, and an earlier process had saved
        ([0.12], 0.36, 0.24),
        ([0.13], 0.37, 0.25),  # a title cost 0.01 after the last report
        ([9], 0.36, 0.24),  # the file is wrong
    ],
)
def test_claudes_saved_total_says_where_a_new_process_starts(tmp_path, saved, total, charged):
    entries = [{"type": "cost-state", "totalCostUSD": cost} for cost in saved]
    session = tmp_path / "session.jsonl"
    session.write_text("\n".join(map(json.dumps, [*entries, {"type": "user"}])))
    vendor = find_vendor(CLAUDE, "0.117.1")
    usage = {"amount": 0.12, "restarted": True, "saved": vendor.read_saved_cost(session)}
    add_usage(usage, {"cost": {"amount": total}}, resets=vendor.resets_cost)
    assert take_unreported(usage) == pytest.approx(charged)
