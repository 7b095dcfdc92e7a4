"""The stored form of a pull request's record."""

import json
from dataclasses import replace

from corral.runner.follow.records import parse_record

PULL = [7, "https://git.test/7", "open", "a", "main", False, "corral/1", "Fix", "", "me", False]
PULL += ["2026-01-01T00:00:00Z", None, False, "", False]
STATUS = ["a", PULL, "failed", 1, ["unit"], [], [], [], "", None, [], False, [], 0, True]
STORED_BY_0_10 = {
    "project": "shop",
    "repository": "acme/shop",
    "number": 7,
    "branch": "corral/1",
    "url": "https://git.test/7",
    "address": {
        "home": "owner",
        "session": "session",
        "channel": "chat",
        "thread": "thread",
        "sender": "ada",
        "task": "first",
        "client": "bridge",
        "room": "room",
        "is_persons": True,
        "audience": ["ada"],
    },
    "changed_ms": 1,
    "view": [STATUS, [["review-1", "lead", "commented", 2, ["review-1"], False]], True, True, "b"],
    "read_ms": 3,
    "comparing_ms": 4,
    "is_announced": True,
    "skips_past": True,
    "has_lost_access": True,
    "since_ms": {"failed:a": 5},
    "reported": ["failed:a"],
    "shown": ["review-1"],
    "rung": "digest",
    "event_count": 6,
    "issued": {"event": ["failed:a"]},
    "started": ["event"],
    "turn_count": 1,
    "held_until_ms": 7,
    "held_by": "first",
    "outgoing": ["frame"],
}


def test_a_record_of_release_0_10_is_read_whole():
    record = parse_record(STORED_BY_0_10)
    assert record.address.is_from_person
    assert record.snapshot.status.pull.title == "Fix"
    assert record.snapshot.status.failed == ("unit",)
    assert record.snapshot.status.is_ours
    assert record.snapshot.reviews[0].comment_ids == ["review-1"]
    assert record.snapshot.base_commit == "b"
    assert parse_record(store(record)) == record


def store(record):
    return json.loads(json.dumps(record.to_json()))


def test_release_0_10_finds_all_but_the_snapshot_and_no_condition_that_it_does_not_know():
    record = replace(parse_record(STORED_BY_0_10), reported=["failed:a", "novel:a"])
    stored = store(record)
    changed = [key for key, value in STORED_BY_0_10.items() if stored.get(key) != value]
    assert changed == ["view"]
    assert "view" not in stored
    assert parse_record(stored) == record


def test_unknown_and_missing_fields_are_harmless_at_every_level():
    record = parse_record(STORED_BY_0_10)
    stored = store(record)
    snapshot = stored["snapshot"]
    status = snapshot["status"]
    for part in (stored, stored["address"], snapshot, status, status["pull"], *snapshot["reviews"]):
        part["novel"] = [1]
    del status["caveat"], status["pull"]["ended_by"]
    assert parse_record(stored) == record
    status["checks"] = "novel"
    assert parse_record(stored).snapshot.status.checks == "unknown"
