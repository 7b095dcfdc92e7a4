"""A task's rules hold in seeded orders of events, and the check finds faults that are planted."""

import pytest

from corral.runner.acp.machine import cancels, signs, stop_notes, stops, transitions, waits, work
from tests.unit.runner.machine.world import ViolationError, World

QUICK_ORDERS = 200
FULL_ORDERS = 10_000
PLANTED_ORDERS_MAX = 3000


def test_the_rules_hold_in_a_few_orders():
    for seed in range(QUICK_ORDERS):
        World(seed).run()


@pytest.mark.suite("full")
def test_the_rules_hold_in_ten_thousand_orders():
    for seed in range(FULL_ORDERS):
        World(seed).run()


def ignore(*_):
    return False


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("module", "name", "planted", "violation"),
    [
        (stops, "_would_cause_turn", ignore, "rule 1: the stop of .* has woken the agent"),
        (stop_notes, "is_left_open", ignore, "rule 1: .* after (its|the) stop"),
        (stop_notes, "send_note", ignore, "rule 1: .* after (its|the) stop"),
        (signs, "cancel_own_turn", ignore, "rule 1: .* after (its|the) stop"),
        (cancels, "_adopt_earlier_attempts", ignore, "rule 1: .* runs after the stop"),
        (waits, "add_waiting_turn", ignore, "rule 2: .* before an own turn's retry"),
        (signs, "find_cause", lambda state: state.background_origin, "rule [13]: "),
        (work, "take_over_unread_endings", ignore, "rule 4: nobody has learnt"),
    ],
    ids=lambda value: value if str(value).isidentifier() else "",
)
def test_a_planted_fault_breaks_its_rule(monkeypatch, module, name, planted, violation):
    rule = getattr(module, name)
    monkeypatch.setattr(module, name, planted)
    for event in [event for event, other in transitions.RULES.items() if other is rule]:
        monkeypatch.setitem(transitions.RULES, event, planted)
    with pytest.raises(ViolationError, match=violation):  # noqa: PT012
        for seed in range(PLANTED_ORDERS_MAX):
            World(seed).run()
