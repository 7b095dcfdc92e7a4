"""Corral's own check in a pull request's status and events, and the base's notice. No processes."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from corral.core.clock import wall_ms
from corral.core.wire.issues import Assignment
from corral.runner.checks.outcomes import CheckResult, CheckState
from corral.runner.follow import base_checks, event_rules, poll_main, texts
from corral.runner.follow.base_checks import BaseChecks
from corral.runner.follow.pull_checks import PullChecks
from corral.runner.follow.records import Address, PullRecord
from corral.runner.follow.snapshots import Snapshot
from corral.runner.forge import facts
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.commands import pull_reports
from corral.runner.forge.facts import Check, Pull
from corral.runner.forge.records import journal, pull_checks
from corral.runner.forge.records.journal import Entry, Step
from corral.runner.forge.statuses.status import ChecksResult, Facts, make_status
from corral.runner.forge.statuses.status_texts import describe_status
from tests.unit.runner.checks.test_checker import FAILED, PASSED, bench, settle

__all__ = ["bench"]
ADDRESS = Address("ada", channel="chat", sender="ada", task="first", is_from_person=True)
PULL = Pull(1, "https://git.test/1", "open", "head", base="main", title="Cart", has_conflict=False)
NOT_RUN = CheckResult(state=CheckState.NOT_RUN, reason="it did not finish within 30 minutes")
GREEN = Check("lint", facts.CheckState.PASSED, "success")
RED = Check("lint", facts.CheckState.FAILED, "failure")


class Followed:
    """One pull request, whose forge has the checks `of_forge`."""

    def __init__(self, bench):
        self.bench = bench
        self.folder = bench.folder / "pulls"
        self.folder.mkdir()
        self.of_forge = [GREEN]
        self.record = PullRecord("shop", "ada/shop", 1, "corral/1", PULL.url, ADDRESS, 0)
        self.restart()

    def restart(self):
        self.checks = PullChecks("shop", self.folder, self.bench.checker, lambda _: None)

    def read(self, commit="head", **route):
        route = {"checks": str(self.folder), "journal": ""} | route
        return pull_checks.read_check(route, PULL, commit)

    async def poll(self, commit="head"):
        pull = replace(PULL, head=commit)
        read = Facts(commit, pull, [self.read(commit), *self.of_forge], pushed=[commit])
        forge = AsyncMock(list_base_checks=AsyncMock(return_value=[GREEN]))
        poll = poll_main._Poll(forge, Mock(may_fix=True))
        snapshot = Snapshot(make_status(read), fails_on_base=await poll._fails_on_base(pull, read))
        self.record = event_rules.apply_snapshot(self.record, snapshot, 0)
        self.checks.update([self.record])
        await settle()
        return snapshot.status

    async def hear(self, *, may_fix=True):
        await self.poll()
        await self.poll()
        pending = event_rules.find_due_event(self.record, wall_ms(), may_fix=may_fix)
        return pending.starts_turn, texts.format_notice(self.record, self.record.snapshot, pending)


@pytest.fixture
def followed(bench):
    return Followed(bench)


async def test_a_commit_has_not_passed_until_its_own_check_has(bench, followed):
    bench.results = {"head": PASSED, "newer": PASSED}
    assert (await followed.poll()).checks is ChecksResult.RUNNING
    assert (await followed.poll()).checks is ChecksResult.PASSED
    assert (await followed.poll("newer")).checks is ChecksResult.RUNNING
    pull_checks.locate_file(followed.folder, 1).write_text("{damaged")
    assert followed.read("newer").state is facts.CheckState.RUNNING


@pytest.mark.parametrize(
    ("head", "base", "of_forge", "starts_turn", "text"),
    [
        (FAILED, PASSED, GREEN, True, "A check has failed: `Corral's check`. The reason: `exit"),
        (FAILED, NOT_RUN, GREEN, True, "A check has failed"),
        (FAILED, FAILED, GREEN, False, "1`. No turn starts, because the same fails on its base."),
        (FAILED, FAILED, RED, True, "Corral's check also failed on its base, at `base`."),
        (NOT_RUN, PASSED, GREEN, False, "`Cart`: Corral's check was not run, because it did not"),
        (PASSED, FAILED, GREEN, False, "The checks have passed"),
    ],
)
async def test_only_a_failure_of_its_own_starts_a_turn(
    bench, followed, head, base, of_forge, starts_turn, text
):
    bench.results = {"head": head, "base": base}
    followed.of_forge = [of_forge]
    is_turn, notice = await followed.hear()
    assert is_turn == starts_turn
    assert text in notice
    assert ("passed" in describe_status(followed.record.snapshot.status)) == (head is PASSED)


async def test_a_notice_names_the_bases_failure_also_without_turns(followed):
    assert "also failed on its base" in (await followed.hear(may_fix=False))[1]


async def test_a_newer_push_or_the_end_cancels_the_run(bench, followed):
    bench.gate.clear()
    await followed.poll()
    await followed.poll("newer")
    assert bench.runs == ["head", "newer"]
    followed.checks.update([])
    bench.gate.set()
    await followed.checks.close()
    assert followed.read("newer").state is facts.CheckState.RUNNING


async def test_a_restart_keeps_a_result_unless_the_settings_differ(bench, followed):
    bench.results["base"] = PASSED
    await followed.hear()
    bench.gate.clear()
    for limits, state in [("usual", "failed"), ("a further host", "running")]:
        bench.limits = limits
        followed.restart()
        await followed.poll()
        assert followed.read().state == state
    await followed.checks.close()


@pytest.mark.parametrize(("is_transient", "state"), [(True, "passed"), (False, "cancelled")])
async def test_a_restart_repeats_a_run_that_corral_could_not_start(
    bench, followed, is_transient, state
):
    bench.results["head"] = replace(NOT_RUN, is_transient=is_transient)
    await followed.hear()
    assert bench.runs == ["head"]
    bench.results["head"] = PASSED
    followed.restart()
    await followed.poll()
    assert followed.read().state == state


@pytest.mark.parametrize(
    ("result", "checks"), [(FAILED, "failed"), (NOT_RUN, "cancelled"), (PASSED, "unknown")]
)
async def test_unreadable_checks_of_the_forge_hide_no_failure_and_prove_no_pass(
    bench, followed, result, checks
):
    bench.results = {"head": result, "base": PASSED}
    await followed.poll()
    route = {"checks": str(followed.folder), "journal": "", "home": "/homes/ada"}
    forge = AsyncMock(route=route | {"token": "", "secrets": []})
    forge.list_checks.side_effect = ForgeError("not allowed", status=403)
    poll = poll_main._Poll(forge, Mock(may_fix=False))
    target = Mock(
        snapshot=followed.record.snapshot, depth=poll_main.ReadDepth.CHECKS, can_wait=False
    )
    assert (await poll._read_open(target, PULL)).status.checks == checks
    shown = "\n".join(await pull_reports._report_status(forge, Facts("head", PULL)))
    assert ("|   1 failed" in shown) == (result is FAILED)


@pytest.mark.parametrize(("turn_count", "runs"), [(0, ["head", "empty"]), (1, ["head"])])
async def test_only_a_persons_push_repeats_a_run_on_the_same_files(
    bench, followed, turn_count, runs
):
    bench.repository.read_tree.side_effect = lambda _: "tree"
    await followed.poll()
    followed.record = replace(followed.record, turn_count=turn_count)
    await followed.poll("empty")
    assert bench.runs == runs
    assert followed.read("empty").state == "failed"


async def test_only_a_followed_pull_request_has_it_and_only_its_home_the_output(bench, followed):
    log = str(bench.folder / "journal")
    assert followed.read(journal=log) is None
    journal.record_result(log, Entry(Step.OPENED, "corral/1", url=PULL.url))
    assert followed.read(journal=log).state == "running"
    assert followed.read(journal=log, checks=str(bench.folder / "no check")) is None
    await followed.poll()
    assert followed.read(home="/homes/ada").detail == "1 failed"
    assert followed.read(home="/homes/bob").detail == ""


async def test_a_failing_base_rings_once_for_each_backlog(bench, clock):
    async def hand_over(task, age_s=0):
        assignment = Assignment(
            project="shop", repository="r", number=7, handed_over_s=wall_ms() // 1000 - age_s
        )
        bases.request("shop", "main", replace(ADDRESS, task=task), assignment)
        await settle()
        return len(bench.runs), spool.add.call_count

    clock.stop()
    spool = Mock()
    bases = BaseChecks(bench.folder / "bases", bench.checker, spool)
    bench.results["base"] = replace(FAILED, output="```\n@room", refused_hosts=("pypi.test",))
    bench.gate.clear()
    assert await hand_over("first") == (1, 0)
    await bases.close()
    bench.gate.set()
    bases.resume(["shop"])
    assert await hand_over("second") == (2, 1)
    result = spool.add.call_args.args[0].result
    assert result.facts["pull_event"]["rings"]
    assert "The sandbox refused `pypi.test`." in result.reply.decode()
    assert result.reply.endswith(b"\n\n    ```\n    @room")

    clock.advance(600)
    bases.resume(["shop"])
    assert await hand_over("a further command") == (2, 1)
    bench.repository.fetch_branch.return_value = "moved"
    assert await hand_over("labelled before the notice", age_s=700) == (2, 1)
    bench.repository.fetch_branch.return_value = "base"
    clock.advance(base_checks.QUIET_MS / 1000)
    assert await hand_over("next evening") == (3, 2)
    clock.advance(600)
    bench.limits = "the host is allowed"
    bench.results["base"] = PASSED
    assert await hand_over("after the fix") == (4, 2)
    await asyncio.wait_for(bases.close(), 1)
