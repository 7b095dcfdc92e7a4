"""When `cowboy pr wait` takes the state of the checks for a result."""

import pytest

from corral.cowboy.cli import check_wait
from tests.harness.forge.pull_commands import Clock

SETTLE_S = 30
TIMEOUT_S = 600


def poll(checks, *names, has_conflict=False, has_ended=True):
    texts = {"commit": "abc", "summary": checks, "lines": list(names), "text": ""}
    return texts | {"checks": checks, "has_conflict": has_conflict, "has_ended": has_ended}


ONE_BY_ONE = {
    0: poll("none"),
    40: poll("passed", "lint"),
    60: poll("passed", "lint", "types"),
    85: poll("failed", "lint", "types", "unit"),
}
# By name: what the forge says from each second on, the exit status, and the earliest end.
CASES = {
    "passed": ({0: poll("passed")}, 0, SETTLE_S),
    "one-by-one": (ONE_BY_ONE, 1, 85),
    "failed": ({0: poll("failed")}, 1, 0),
    "failed-beside-queued": ({0: poll("failed", has_ended=False)}, 1, SETTLE_S),
    "conflict": ({0: poll("passed", has_conflict=True)}, 1, 0),
    "comparing": ({0: poll("passed", has_conflict=None)}, 0, 2 * SETTLE_S),
    "none": ({0: poll("none")}, 2, 2 * SETTLE_S),
    "missing": ({0: poll("missing")}, 2, 4 * SETTLE_S),
    "waiting": ({0: poll("waiting")}, 3, SETTLE_S),
    "pending": ({0: poll("pending", has_ended=False)}, 75, TIMEOUT_S),
}


@pytest.mark.parametrize(("polls", "status", "end_s"), CASES.values(), ids=CASES)
def test_a_result_counts_once_no_further_check_is_expected(monkeypatch, polls, status, end_s):
    clock = Clock()

    def read_checks(*_):
        return polls[max(start_s for start_s in polls if start_s <= clock.now)]

    monkeypatch.setattr(check_wait, "time", clock)
    monkeypatch.setattr(check_wait, "ask_proxy", read_checks)
    assert check_wait.wait_for_checks({}, TIMEOUT_S, SETTLE_S, lambda _: None) == status
    assert end_s <= clock.now < end_s + SETTLE_S
