"""A program starts at most once, only after its start is recorded, and leaves no process."""

import errno

import pytest

from corral.runner.protocol.messages import Finished, Forget, Go, Kill, Refused
from tests.unit.runner.runner_host import gone, prepare_request, shell


@pytest.fixture
async def starts(runner, tmp_path):
    """A file with one character for each start of the program."""
    await runner.start(kind="exec", command=shell("printf x >>~/starts; echo done"))
    return tmp_path / "starts"


async def test_repeated_requests_start_the_program_once(runner, starts):
    for _ in range(2):
        for request in (prepare_request("t"), Go("t", 1), Go("t", 1)):
            runner.table.handle(request)
        assert (await runner.wait_for(Finished)).result.outcome == "completed"
    assert starts.read_text() == "x"


async def test_an_attempt_never_overlaps_another_or_follows_a_later_one(runner, starts):
    for request in (prepare_request("t", 2), Forget("t", 2), Go("t", 1), prepare_request("t", 3)):
        runner.table.handle(request)
    assert (await runner.wait_for(Refused)).reason == "other_attempt_not_over"
    runner.table.handle(Kill("t", 2, "cancel"))
    assert not (await runner.wait_for(Finished)).result.went
    runner.table.handle(prepare_request("t", 1))
    assert (await runner.wait_for(Refused)).reason == "later_attempt_known"
    assert not starts.exists()


def refuse(_record):
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"kind": "exec", "command": ["cat"]},
        {"kind": "tamq", "repo": "a", "socket": "/nonexistent"},
    ],
    ids=["acp", "exec", "tamq"],
)
async def test_a_run_that_cannot_be_recorded_is_not_prepared(runner, monkeypatch, settings):
    await runner.start(**settings)
    monkeypatch.setattr(runner.store, "save", refuse)
    refusal = await runner.prepare("hello")
    assert isinstance(refusal, Refused)
    assert "space" in refusal.reason


async def test_a_start_that_cannot_be_recorded_does_not_happen(runner, starts, monkeypatch):
    runner.table.handle(prepare_request("t"))
    monkeypatch.setattr(runner.store, "save", refuse)
    runner.table.handle(Go("t", 1))
    assert not (await runner.wait_for(Finished)).result.went
    assert not starts.exists()


async def test_a_result_is_reported_only_when_the_runs_processes_are_gone(runner):
    await runner.start(kind="exec", command=shell("sleep 60 >/dev/null 2>&1 & echo $!"))
    assert gone(int(await runner.say("")))
