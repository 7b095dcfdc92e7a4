"""What the start of a follow-up turn stores, and what a turn that is given up leaves."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from corral.runner.follow import turns
from corral.runner.follow.event_rules import apply_snapshot
from corral.runner.follow.record_store import TURN_EVENTS_MAX
from tests.unit.runner.follow.test_event_rules import (
    CHANGES,
    NOW,
    RECORD,
    decide,
    open_store,
    poll,
    quiet_spool,
    see,
)

__all__ = ["quiet_spool"]


@pytest.fixture
def store(tmp_path, quiet_spool):
    return open_store(tmp_path)


def read(store):
    return store.records[RECORD.key]


def plan_turn(store, snapshot):
    """Poll a state that causes a turn, and return the id of its event."""
    poll(store, snapshot, may_fix=True)
    return list(read(store).turn_events)[-1]


def test_only_started_turns_are_marked_and_the_mark_survives_a_restart(store, tmp_path):
    first = plan_turn(store, see("failed"))
    assert turns.start_turn(store, read(store), first)
    waiting = plan_turn(store, see("failed", CHANGES))
    third = plan_turn(store, see("failed", CHANGES, has_conflict=True))
    assert turns.start_turn(store, read(store), third)
    record = read(open_store(tmp_path))
    assert list(record.turn_events) == [first, waiting, third]
    assert (record.started_events, record.turn_count) == ([first, third], 2)


def test_a_turn_keeps_only_the_problems_that_still_hold_at_its_start(store):
    event = plan_turn(store, see("failed", CHANGES, has_conflict=True))
    later = see("failed", CHANGES, has_conflict=True, on_base=True)
    assert turns.start_turn(store, apply_snapshot(read(store), later, NOW), event)
    assert read(store).turn_events[event] == ["conflict:a", f"review:{CHANGES.id}"]
    assert decide(read(store)) == "notice failed fails_on_base"


def test_a_released_turn_leaves_its_problem_to_a_new_event(store):
    event = plan_turn(store, see("failed"))
    turns.release_event(store, read(store), event)
    assert not read(store).turn_events
    assert not read(store).last_rung_status  # the next notice rings again
    assert decide(read(store)) == "turn failed"


def test_a_released_turn_leaves_a_problem_that_has_returned_to_the_later_turn(store):
    first = plan_turn(store, see("failed"))
    poll(store, see("running"))
    second = plan_turn(store, see("failed"))
    turns.release_event(store, read(store), first)
    assert list(read(store).turn_events) == [second]
    assert not decide(read(store))


def test_a_record_keeps_only_the_latest_turn_events(store):
    old = {str(number): [] for number in range(TURN_EVENTS_MAX)}
    store.save(replace(RECORD, turn_events=old))
    event = plan_turn(store, see("failed"))
    assert list(read(store).turn_events) == [*list(old)[1:], event]


@pytest.mark.parametrize(
    ("change", "is_valid"),
    [
        ({}, True),
        ({"pull_event": "unknown"}, False),
        ({"client": "another"}, False),
        ({"people": ("ada", "bob")}, False),
    ],
)
def test_a_job_needs_a_known_event_the_same_client_and_the_same_people(change, is_valid):
    address = replace(RECORD.address, client="bridge", audience=("ada",))
    record = replace(RECORD, address=address, turn_events={"event": ["failed:a"]})
    origin = SimpleNamespace(
        **{"pull_event": "event", "client": "bridge", "people": ("ada",)} | change
    )
    assert turns.is_valid_follow_up(record, SimpleNamespace(origin=origin)) == is_valid
