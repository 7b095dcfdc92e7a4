"""What a poller stores and reports after a poll, and what it leaves alone."""

from dataclasses import replace

import pytest

from corral.core import codec
from corral.runner.follow import event_rules, poller
from corral.runner.follow.poll_messages import PollResult
from corral.runner.follow.records import Address
from corral.runner.follow.snapshots import ReadDepth
from tests.unit.runner.follow import test_event_rules
from tests.unit.runner.follow.test_event_rules import (
    MINUTE,
    NOW,
    RECORD,
    list_spooled,
    quiet_spool,
)
from tests.unit.runner.follow.test_polls import polling

__all__ = ["polling", "quiet_spool"]


def see(states="", **fields):
    return test_event_rules.see(states, **{"branch": RECORD.branch} | fields)


def run_during_poll(polling, action):
    """Call `action` after the forge was read, and before the poller has the result."""
    read_output = polling.read_output

    async def read_and_act(*arguments):
        output = await read_output(*arguments)
        action()
        return output

    polling.read_output = read_and_act


def answer_with(polling, result):
    read_output = polling.read_output

    async def answer(*arguments):
        await read_output(*arguments)
        return codec.encode(result)

    polling.read_output = answer


@pytest.mark.parametrize(
    "change", [{"changed_ms": NOW + 1}, {"reported": ["passed:b"]}], ids=["push", "reply"]
)
async def test_a_poll_does_not_overwrite_what_happened_while_it_ran(polling, tmp_path, change):
    newer = replace(polling.add(see("running")), **change)
    polling.snapshots = {RECORD.number: see("failed")}
    run_during_poll(polling, lambda: polling.store.save(newer))
    await polling.poller._poll()
    assert polling.store.records[RECORD.key] == newer
    assert not list_spooled(tmp_path)


async def test_a_poll_does_not_restore_a_record_that_was_deleted_while_it_ran(polling):
    record = polling.add(see("running"))
    polling.snapshots = {RECORD.number: see("failed")}
    run_during_poll(polling, lambda: polling.store.remove(record))
    await polling.poller._poll()
    assert not polling.store.records


@pytest.mark.parametrize(
    ("snapshot", "fields"),
    [
        (None, {}),
        (see("failed", is_fork=True), {}),
        (see("failed", branch="other"), {}),
        (see(state="merged"), {"skips_past": True}),
    ],
    ids=["missing", "fork", "other_branch", "ended_long_ago"],
)
async def test_a_pull_request_that_is_not_ours_to_follow_is_dropped_silently(
    polling, tmp_path, snapshot, fields
):
    record = polling.add(see("running"), **fields)
    if snapshot is None:  # one that has been read before gets a notice
        polling.store.save(replace(record, snapshot=None))
    polling.snapshots = {RECORD.number: snapshot}
    await polling.poller._poll()
    assert not polling.store.records
    assert not list_spooled(tmp_path)


async def test_news_waits_while_a_request_works_on_the_pull_request(polling, tmp_path):
    async def is_in_use(_record):
        return is_working

    polling.deny = is_in_use
    polling.restart()
    polling.add(see("running"))
    polling.snapshots = {RECORD.number: see("failed")}
    for is_working in (True, False):
        await polling.poller._poll()
        assert len(list_spooled(tmp_path)) == (0 if is_working else 1)


async def test_news_waits_until_the_pull_request_has_a_chat(polling, tmp_path):
    polling.add(see("running"), address=Address("owner"))
    polling.snapshots = {RECORD.number: see("failed")}
    await polling.poller._poll()
    assert not polling.store.records[RECORD.key].reported
    assert not list_spooled(tmp_path)


async def test_a_commit_that_corral_has_not_pushed_gets_a_notice_and_no_turn(polling, tmp_path):
    polling.add(see("running"))
    polling.snapshots = {RECORD.number: see("failed")}
    await polling.poller._poll()
    [result] = list_spooled(tmp_path)
    assert result.facts["pull_event"]["kind"] == "notice"


async def test_a_refused_token_is_a_fault_until_a_whole_reading_succeeds(polling):
    polling.add(see("passed"))
    read_output = polling.read_output
    codes = []
    for result in (
        PollResult(refusal="expired"),
        PollResult(),  # an outage
        PollResult({RECORD.number: see("passed")}),
    ):
        polling.read_output = read_output
        answer_with(polling, result)
        await polling.poller._poll()
        codes.append([finding.code for finding in polling.poller.list_faults()])
    assert codes == [["forge_token_refused"], ["forge_token_refused"], []]
    depths = [request.targets[0].depth for request in polling.poll_requests]
    assert depths == [ReadDepth.CHECKS, ReadDepth.ALL, ReadDepth.ALL]


async def test_nothing_is_read_during_the_forges_rate_limit(polling):
    record = polling.add(see("failed"))
    answer_with(polling, PollResult(wait_s=900))
    await polling.poller._poll()
    assert await polling.poller.refresh(record) is None
    assert len(polling.poll_requests) == 1


@pytest.mark.parametrize(
    ("snapshot", "age_ms", "interval_s"),
    [
        (see("passed"), MINUTE, poller.ACTIVE_INTERVAL_S),
        (see("passed"), poller.RECENT_MS, poller.QUIET_INTERVAL_S),
        (see("running"), poller.RUNNING_MAX_MS - 1, poller.ACTIVE_INTERVAL_S),
        (see("running"), poller.RUNNING_MAX_MS, poller.QUIET_INTERVAL_S),
        (see(), poller.UNSURE_MS - 1, poller.ACTIVE_INTERVAL_S),
        (see(), poller.UNSURE_MS, poller.QUIET_INTERVAL_S),
        (see("passed", has_conflict=None), poller.UNSURE_MS - 1, poller.ACTIVE_INTERVAL_S),
        (see("passed", has_conflict=None), poller.UNSURE_MS, poller.QUIET_INTERVAL_S),
    ],
)
async def test_polls_are_frequent_only_while_a_change_is_expected(
    polling, clock, snapshot, age_ms, interval_s
):
    polling.add(snapshot)
    clock.advance(age_ms / 1000)
    assert await polling.poller._poll() == interval_s


async def test_the_next_poll_comes_when_news_is_due(polling):
    polling.add(see("running"))
    polling.snapshots = {RECORD.number: see("passed")}
    assert await polling.poller._poll() == event_rules.SETTLE_MS / 1000


async def test_overdue_news_does_not_make_the_poller_spin(polling):
    polling.add(see("running"), address=Address("owner"))
    polling.snapshots = {RECORD.number: see("failed")}
    assert await polling.poller._poll() == poller.ACTIVE_INTERVAL_S


async def test_a_refresh_that_reads_nothing_does_not_return_the_old_record(polling):
    record = polling.add(see("failed"))
    assert await polling.poller.refresh(record) is None


async def test_nothing_is_read_without_a_token(polling):
    polling.add(see("running"))
    polling.poller.route["token"] = ""
    await polling.poller._poll()
    assert not polling.poll_requests


@pytest.mark.parametrize(("count", "depth"), [(2, ReadDepth.CHECKS), (3, ReadDepth.NOTHING)])
async def test_many_quiet_pull_requests_are_listed_and_not_read(polling, clock, count, depth):
    for number in range(1, count + 1):
        polling.add(see("passed"), number=number)
    clock.advance(poller.RECENT_MS / 1000)
    await polling.poller._poll()
    [request] = polling.poll_requests
    assert request.uses_list == (depth is ReadDepth.NOTHING)
    assert {target.depth for target in request.targets} == {depth}


async def test_running_checks_are_not_urgent_while_the_agent_works(polling):
    async def is_in_use(_record):
        return True

    polling.deny = is_in_use
    polling.restart()
    polling.add(see("running"))
    assert await polling.poller._poll() == poller.QUIET_INTERVAL_S
