"""`./corral bench checks`: what Corral adds to a check, and how many runs a merge order needs.

A runner with real sandboxes follows a mock of GitHub, with a small or a large repository.
Each round pushes a commit, and times its fetch, clone, sandbox, command and stored result. The
baseline clones the same commit from the mock and runs the same command. Then 20 pull requests are
opened, which pass together, and another 20 of which two fail together.
"""

import asyncio
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from corral.runner.checks.outcomes import CheckState
from corral.runner.checks.queue import Rank
from tests.bench.figures import take_median
from tests.bench.large_clones import import_history
from tests.bench.report import Bounds, finish, judged, listed, make_parser, show_bounds
from tests.harness.forge.merging import CHECK, Merging
from tests.harness.forge.mocks import GitHubMock
from tests.unit.runner.turns.conftest import Runner

COUNT = 20
PARTNER = 16  # no pair needs more runs than this one
CULPRIT = 17
BOUNDS: Bounds = {
    "added to a check, s": (("small", "added_s"), 2.0, 2.0, False),
    "… in a large repository": (("large", "added_s"), 2.0, 2.0, False),
    "20 that pass: further runs": (("passing", "further_runs"), 1, 1, False),
    "one culprit: runs beyond that": (("culprit_runs",), 12, 12, False),
    "no check, one pull request: files": (("unused", "files"), 0, 0, False),
}


def check_by_hand(mock, branch):
    started_s = time.monotonic()
    with tempfile.TemporaryDirectory() as clone:
        subprocess.run(["git", "clone", "-qb", branch, mock.bare, clone], check=True)
        subprocess.run(["bash", "-c", CHECK], cwd=clone, check=True)
    return time.monotonic() - started_s


async def time_checks(merging, rounds):
    """The first round also creates Corral's copy of the repository."""
    checker = merging.follower._checker
    ours = []
    theirs = []
    for index in range(1 + rounds):
        commit = merging.mock.add_commit("work", {"round": str(index)})
        started_s = time.monotonic()
        subject = await checker.fetch("shop", "owner", commit=commit)
        result = await checker.check(subject, Rank.PULL)
        ours.append(time.monotonic() - started_s)
        assert result.state is CheckState.PASSED, result
        theirs.append(check_by_hand(merging.mock, "work"))
    return {
        "first_s": ours[0],
        "corral_s": take_median(ours[1:]),
        "by_hand_s": take_median(theirs[1:]),
        "added_s": take_median(a - b for a, b in zip(ours[1:], theirs[1:], strict=True)),
    }


async def count_runs(merging, clashing):
    """`clashing` has the files of the pull requests that fail together, by number."""
    for number in range(1, COUNT + 1):
        merging.open_pull(clashing.get(number, {f"feature{number}": "new"}))
    left_out = max(clashing, default=0)
    text = await merging.wait_for_order(*(n for n in range(1, COUNT + 1) if n != left_out))
    assert "The check passes on the result." in text, text
    assert not clashing or f"#{PARTNER} and #{CULPRIT} fail the check together" in text, text
    return {"further_runs": len(merging.runs) - COUNT}


async def count_unused(merging):
    merging.open_pull({"feature": "new"})
    while (await merging.list_pulls("ada")).pulls[0].age_s is None:  # noqa: ASYNC110
        await asyncio.sleep(0.2)
    channels = merging.runner.channels
    return {"files": len([*channels.glob("check*"), *channels.glob("merge-orders*")])}


async def run_on_mock(measure, *arguments, check=CHECK, is_large=False):
    with (
        tempfile.TemporaryDirectory() as name,
        GitHubMock(Path(name, "forge")) as mock,
        pytest.MonkeyPatch.context() as monkeypatch,
    ):
        if is_large:
            import_history(mock.bare)
        mock.add_commit("main", {"tax": "here\n", "base.needs": ""})
        merging = Merging(Runner(Path(name)), mock, monkeypatch, check)
        try:
            await merging.open()
            return await measure(merging, *arguments)
        finally:
            await merging.runner.stop()


def measure_all(rounds):
    """Each runner has its own event loop, so that none of its timers outlasts it."""
    clashing = {PARTNER: {"tax": "gone\n"}, CULPRIT: {"cart.needs": "tax\n"}}
    return {
        "small": asyncio.run(run_on_mock(time_checks, rounds)),
        "large": asyncio.run(run_on_mock(time_checks, rounds, is_large=True)),
        "passing": asyncio.run(run_on_mock(count_runs, {})),
        "clashing": asyncio.run(run_on_mock(count_runs, clashing)),
        "unused": asyncio.run(run_on_mock(count_unused, check="")),
    }


def show(figures):
    for size in ("small", "large"):
        print(f"one check, {size} repository: {listed(figures[size])}")
    show_bounds(figures["bounds"])


def main():
    parser = make_parser("checks", __doc__)
    parser.add_argument("--quick", action="store_true", help="5 rounds instead of 15")
    given = parser.parse_args()
    figures = measure_all(5 if given.quick else 15)
    passing = figures["passing"]["further_runs"]
    figures["culprit_runs"] = figures["clashing"]["further_runs"] - passing
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(given, figures, show)


if __name__ == "__main__":
    sys.exit(main())
