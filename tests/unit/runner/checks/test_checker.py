"""Stored results and the queue, with a stub in the place of the sandbox."""

import asyncio
import os
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from corral.runner.checks import checker as checker_module
from corral.runner.checks.checker import Checker, Subject
from corral.runner.checks.outcomes import CheckResult, CheckState
from corral.runner.checks.queue import CheckQueue, Rank
from corral.runner.checks.repository import GitError

FAILED = CheckResult(state=CheckState.FAILED, reason="exit status 1", output="1 failed")
PASSED = CheckResult(state=CheckState.PASSED)
SUBJECT = Subject("shop", "ada", "first", "tree")


class KilledError(BaseException):
    """Ends a run as a kill does: nothing handles it."""


class Bench:
    """A checker, and its runner. Each commit is its own tree, and fails unless it has a result."""

    def __init__(self, folder):
        self.folder = folder
        self.inputs = self.limits = "usual"
        self.results = {}
        self.runs = []
        self.gate = asyncio.Event()
        self.gate.set()
        self.repository = Mock(
            fetch_commits=AsyncMock(),
            fetch_branch=AsyncMock(return_value="base"),
            read_tree=AsyncMock(side_effect=lambda commit: commit),
        )
        self.restart()

    def restart(self):
        plan = SimpleNamespace(projects={"shop": {"check": "make test"}})
        repositories = Mock(open=lambda *_: self.repository, remove_unused=AsyncMock())
        self.checker = Checker(plan, self.folder, repositories, self, CheckQueue())

    async def digest_inputs(self, _project):
        return self.inputs

    def digest_limits(self, _project):
        return self.limits

    async def run(self, _project, _home, _repository, commit):
        self.runs.append(commit)
        await self.gate.wait()
        result = self.results.get(commit, FAILED)
        if result is KilledError:
            raise KilledError
        return result

    async def check(self, request="", rank=Rank.PULL, **changes):
        return await self.checker.check(SUBJECT._replace(**changes), rank, request)


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


@pytest.fixture
def bench(tmp_path, blockbuster):
    blockbuster.deactivate()
    return Bench(tmp_path)


async def test_a_result_belongs_to_its_tree_home_and_inputs(bench):
    bench.results["first"] = PASSED
    assert await bench.checker.peek(SUBJECT) is None
    assert await bench.check() == PASSED
    bench.limits = "a longer timeout"
    bench.restart()
    assert await bench.check("a request", commit="squashed") == PASSED
    assert await bench.checker.peek(SUBJECT) == PASSED
    assert bench.runs == ["first"]
    assert await bench.check(commit="changed", tree="other") == FAILED
    assert await bench.check(commit="of bob", home="bob") == FAILED
    bench.inputs = "another command"
    assert await bench.checker.peek(SUBJECT) is None


async def test_a_failure_runs_again_only_for_other_limits_or_once_for_a_request(bench):
    for request, limits, count in [
        ("", "usual", 1),
        ("", "usual", 1),
        ("again", "usual", 2),
        ("again", "usual", 2),
        ("", "usual", 2),
        ("", "a further host", 3),
    ]:
        bench.limits = limits
        bench.restart()
        assert await bench.check(request) == FAILED
        assert len(bench.runs) == count


async def test_one_runs_at_a_time_by_rank_and_equal_trees_share_a_run(bench):
    bench.gate.clear()
    wanted = [("running", Rank.ORDER), ("order", Rank.ORDER), ("pull", Rank.PULL)]
    wanted += [("dropped", Rank.PULL), ("pull", Rank.PULL), ("base", Rank.BASE)]
    tasks = [asyncio.create_task(bench.check("", rank, commit=n, tree=n)) for n, rank in wanted]
    await settle()
    assert bench.runs == ["running"]
    tasks[3].cancel()
    bench.gate.set()
    await asyncio.wait(tasks)
    assert bench.runs == ["running", "base", "pull", "order"]


async def test_a_killed_run_is_repeated_twice_and_a_cancelled_one_does_not_count(bench):
    bench.gate.clear()
    for _ in range(4):
        task = asyncio.create_task(bench.check())
        await settle()
        task.cancel()
        await asyncio.wait([task])
    bench.gate.set()
    bench.runs.clear()
    bench.results["first"] = KilledError
    for _ in range(3):
        with pytest.raises(KilledError):
            await bench.check()
        bench.restart()
    result = await bench.check()
    assert (result.state, len(bench.runs)) == (CheckState.NOT_RUN, 3)
    assert "killed" in result.reason


async def test_a_run_that_cannot_be_counted_does_not_start(bench):
    (bench.folder / "results").touch()
    assert (await bench.check()).state is CheckState.NOT_RUN
    assert not bench.runs


async def test_a_result_lasts_while_it_is_used(bench):
    await bench.check()
    await bench.check(tree="unused")
    for path in bench.folder.glob("results/*"):
        os.utime(path, (0, 0))
    await bench.checker.peek(SUBJECT)
    await bench.checker.remove_unused()
    assert await bench.checker.peek(SUBJECT) == FAILED
    assert await bench.checker.peek(SUBJECT._replace(tree="unused")) is None


async def test_a_fetch_outlasts_a_short_outage(bench, monkeypatch):
    monkeypatch.setattr(checker_module, "FETCH_DELAYS_S", (0,))
    outage = GitError("git could not fetch from the forge")
    bench.repository.fetch_branch.side_effect = [outage, "base", outage, outage]
    assert (await bench.checker.fetch("shop", "ada")).commit == "base"
    with pytest.raises(GitError):
        await bench.checker.fetch("shop", "ada")
