"""Only a failure that the bridge could still retry holds up `cowboy resubmit`."""

import pytest

from corral.cowboy.explain.retries import may_be_retried
from corral.gateway.domain import task_id
from tests.unit.cowboy.explain.cases import turn

HOUR_MS = 3_600_000
NOW_MS = 1_732_935_490_000
FAILED = turn("done", "agent_error", thread=task_id("bridge", "m"), safe_stop_ms=NOW_MS)


@pytest.mark.parametrize(
    ("changes", "is_possible"),
    [
        ({}, True),
        ({"resets_at_ms": NOW_MS + 6 * HOUR_MS}, True),
        ({"safe_stop_ms": NOW_MS - 24 * HOUR_MS}, True),
        ({"safe_stop_ms": None}, False),
        ({"resets_at_ms": NOW_MS + 48 * HOUR_MS}, False),
        ({"safe_stop_ms": NOW_MS - 48 * HOUR_MS}, False),
        ({"outcome": "cancelled"}, False),
        ({"thread": None}, False),
        ({"thread": "ticket-7"}, False),
    ],
)
def test_the_stored_facts_rule_a_retry_out(changes, is_possible):
    assert may_be_retried(FAILED | changes, NOW_MS) == is_possible
