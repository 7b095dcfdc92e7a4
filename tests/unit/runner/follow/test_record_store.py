"""What the store of records writes and sends, and which conditions stay reported."""

import json
from dataclasses import replace

import pytest

from corral.runner.follow.event_rules import apply_snapshot
from corral.runner.follow.records import Address
from corral.runner.forge.statuses.status import ChecksResult
from tests.unit.runner.follow.test_event_rules import (
    MINUTE,
    NOW,
    RECORD,
    decide,
    list_spooled,
    open_store,
    poll,
    quiet_spool,
    see,
)

__all__ = ["quiet_spool"]
pytestmark = pytest.mark.usefixtures("quiet_spool")


def list_kinds(folder):
    return [result.facts["pull_event"]["kind"] for result in list_spooled(folder)]


def test_a_pull_request_is_announced_once_and_only_to_a_chat(tmp_path):
    store = open_store(tmp_path)
    store.announce(replace(RECORD, address=Address("owner")))
    assert not list_kinds(tmp_path)
    store.announce(RECORD)
    store.announce(store.records[RECORD.key])
    assert list_kinds(tmp_path) == ["pushed"]


def test_an_event_that_was_sent_leaves_its_record(tmp_path):
    poll(open_store(tmp_path), see("failed"), may_fix=True)
    assert list_kinds(tmp_path) == ["turn"]
    assert not open_store(tmp_path).records[RECORD.key].outgoing


def test_a_read_that_finds_no_change_is_written_only_until_the_record_is_settled(tmp_path):
    store = open_store(tmp_path)
    record = apply_snapshot(RECORD, see("passed"), NOW)
    stored_ms = []
    for read_ms in (NOW, NOW + MINUTE, NOW + 2 * MINUTE):
        store.save(replace(record, read_ms=read_ms))
        stored_ms.append(open_store(tmp_path).records[RECORD.key].read_ms)
    assert stored_ms == [NOW, NOW + MINUTE, NOW + MINUTE]


def test_a_failure_is_not_reported_again_after_the_checks_were_unreadable():
    failed = see("failed")
    unreadable = replace(failed, status=replace(failed.status, checks=ChecksResult.UNKNOWN))
    record = apply_snapshot(replace(RECORD, skips_past=True), failed, NOW)
    record = apply_snapshot(record, unreadable, NOW)
    assert not decide(apply_snapshot(record, failed, NOW))


@pytest.mark.parametrize(
    ("first", "between", "last", "expected"),
    [
        (see("passed"), see("passed"), see("passed", has_conflict=True), "turn conflict"),
        (see("failed"), see("running", has_conflict=None), see("failed"), "turn failed"),
        (see("failed"), see("passed", has_conflict=None), see("failed"), "turn failed"),
    ],
)
def test_an_unknown_conflict_hides_no_other_news(first, between, last, expected):
    record = apply_snapshot(replace(RECORD, skips_past=True), first, NOW)
    record = apply_snapshot(record, between, NOW)
    assert decide(apply_snapshot(record, last, NOW)) == expected


@pytest.mark.parametrize(
    "change",
    [{"snapshot": {"status": 3}}, {"view": [[]]}, {"changed_ms": "now"}, {"address": None}],
)
def test_an_unreadable_record_is_an_alert_until_it_is_deleted(tmp_path, change):
    open_store(tmp_path).save(RECORD)
    assert not open_store(tmp_path).list_faults()
    [path] = (tmp_path / "pulls").glob("*.json")
    path.write_text(json.dumps(json.loads(path.read_text()) | change))
    store = open_store(tmp_path)
    [fault] = store.list_faults()
    assert fault.code == "pull_record_unreadable"
    assert str(path) in fault.text
    path.unlink()
    assert not store.list_faults()
