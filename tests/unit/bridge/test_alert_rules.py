"""Which faults are announced, and how often."""

from datetime import UTC, datetime, timedelta

from corral.bridge.alerts import rules
from corral.core.diagnosis.findings import fault

AFTER = timedelta(seconds=60)
START = datetime(2026, 1, 1, tzinfo=UTC)
FAILING = fault("agent a", "agent_failing", "it fails", "fix it")
STUCK = fault("agent a", "requests_stuck", "it is stuck", "look")


def run(faults_at, minutes):
    """Check once a minute. Return each message by its minute."""
    alerts, messages = [], {}
    for minute in range(minutes):
        now = START + minute * AFTER
        alerts = rules.observe_faults(alerts, faults_at(minute), now, AFTER)
        alerts, messages[minute] = rules.announce_changes(alerts, now, AFTER)
    return {minute: text for minute, text in messages.items() if text}


def test_a_fault_has_one_message_at_its_start_and_one_at_its_end():
    assert run(lambda minute: [FAILING] * (5 <= minute < 3000), 3100) == {
        5: "Fault: agent a: it fails\nNext step: fix it",
        3000: "Resolved: agent a\nIt was: it fails",
    }


def test_a_fault_that_passes_by_itself_is_announced_only_if_it_lasts():
    assert run(lambda minute: [STUCK] * (minute % 2), 100) == {}
    assert list(run(lambda minute: [STUCK] * (minute < 2), 100)) == [1, 2]


def test_a_flapping_fault_sends_few_messages_and_then_its_end():
    for period in (2, 5, 30, 120):
        messages = run(
            lambda minute, p=period: [FAILING] * (minute < 1440 and minute % p == 0), 1800
        )
        assert len(messages) <= 10
        assert messages[max(messages)].startswith("Resolved")


def test_simultaneous_faults_share_one_short_message():
    faults = [fault(f"agent {n}", "agent_failing", "it fails", "fix it") for n in range(50)]
    (text,) = run(lambda _: faults, 5).values()
    assert text.count("Fault:") == rules.LISTED_MAX
    assert text.endswith("There are 40 more changes. See corral doctor.")


def test_a_kind_with_a_reason_not_to_alert_is_not_announced():
    assert run(lambda _: [fault("queue", "queue_nearly_full", "busy", "wait")], 5) == {}


def test_no_fault_ends_before_a_restarted_bridge_has_looked_for_it():
    alert = rules.Alert("agent a", "agent_failing", "", "", START, START, rules.State.OPEN)
    assert rules.announce_changes([alert], START + AFTER, AFTER, may_end=False) == ([alert], "")
