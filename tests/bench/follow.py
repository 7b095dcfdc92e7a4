"""`./corral bench follow`: what quiet pull requests cost, and how soon changes are told.

For the cost, polls of a mock of GitHub run one after another, each with the requests that its
interval has earned. Their CPU time, with that of their processes, is divided by the intervals that
the poller asks for. Then 20 pull requests all change three times, in real time, on a mock of GitHub
with its rate limit and on one of GitLab that states none. That takes about five minutes.
"""

import asyncio
import multiprocessing
import os
import re
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from pathlib import Path

from corral.core.clock import wall_ms
from corral.runner.network.plan import ForgePlan, NetworkPlan
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.supervision import processes
from tests.bench.figures import take_median
from tests.bench.process import read_cpu_s
from tests.bench.report import Bounds, finish, judged, listed, make_parser, show_bounds
from tests.unit.runner.turns.conftest import AGENT, Runner

COUNTS = (50, 500)
WARM_UP_POLLS = 1  # which uses up the saved requests
CHANGING_COUNT = 20
CHANGING_FORGES = ("github", "gitlab")
FORGE_LAG_S = 11  # so that the first reading finds the pull requests settled
LEAD_S = 60  # from that reading to the first change
DELAY_MAX_S = 120.0
BOUNDS: Bounds = {
    "GitHub: latest event, s": (("github", "delay_s"), DELAY_MAX_S, DELAY_MAX_S, False),
    "GitLab: latest event, s": (("gitlab", "delay_s"), DELAY_MAX_S, DELAY_MAX_S, False),
    "50: CPU, % of a core": (("50", "cpu_percent"), 1.0, 1.0, False),
    "50: between polls, MiB": (("50", "memory_mib"), 15.0, 15.0, False),
    "500: CPU, times that of 50": (("cpu_ratio",), 10.0, 10.0, False),
    "no token: modules, children": (("50", "without_token"), 0.0, 0.0, False),
}


def read_resident_mib():
    return int(re.search(r"VmRSS:\s*(\d+)", Path("/proc/self/status").read_text())[1]) / 1024


def store_records(directory, forge, count, address):
    """Open that many pull requests, whose checks passed a day ago. Return their forge's plan."""
    from corral.runner.follow import event_rules
    from corral.runner.follow.poll_main import run_poll
    from corral.runner.follow.poll_messages import PollRequest, PollTarget
    from corral.runner.follow.record_store import RecordStore
    from corral.runner.follow.records import PullRecord
    from corral.runner.follow.snapshots import ReadDepth
    from corral.runner.forge.setup.tokens import build_routes

    earlier = len(forge.pulls)
    commit = forge.add_commit(f"corral/{earlier + 1}", {"file": "new"})
    forge.set_check(commit, "unit", "success")
    for number in range(earlier + 1, earlier + count + 1):
        (forge.bare / f"refs/heads/corral/{number}").write_text(f"{commit}\n")
        forge.add_pull(f"corral/{number}", body="A description. " * 100)
    plan = ForgePlan(variable="T", kind=forge.kind, url=forge.url, repository=forge.repository)
    route = build_routes({"shop": plan}, {"T": forge.token})["shop"]
    first = forge.pulls[earlier].number
    poll_request = PollRequest(route, [PollTarget(first, None, ReadDepth.ALL)], requests_max=100)
    snapshot = replace(
        asyncio.run(run_poll(poll_request)).snapshots[first], base_commit=forge.read_branch("main")
    )
    store = RecordStore(directory, spool=None)
    for one in forge.pulls[earlier:]:
        pull = replace(
            snapshot.status.pull, number=one.number, branch=one.branch, updated=one.updated
        )
        seen = replace(snapshot, status=replace(snapshot.status, pull=pull))
        record = PullRecord("shop", forge.repository, one.number, one.branch, pull.url, address, 0)
        record = replace(record, skips_past=True, read_ms=wall_ms())
        store.save(event_rules.apply_snapshot(record, seen, wall_ms() - 86_400_000))
    return plan


async def start_runner(runner, forges):
    home = runner.folder / "private"
    home.mkdir(exist_ok=True)
    network = NetworkPlan(records=home)
    plan = SandboxPlan(home=home, user_home=runner.folder, network=network, forges=forges)
    runner.sandbox = Sandbox(plan)
    projects = {"shop": {"path": str(home)}}
    await runner.start(projects=projects, env_files=[runner.folder / "token"], late_output=True)


async def time_polls(runner, rounds):
    """Return each poll's CPU time and the interval after it."""
    from corral.runner.follow import request_budget

    follower = runner._starter._acp_sources["a2a"].follower
    await follower.close()  # its own timer
    runner.list_missing()  # as at a runner's start, this reads the token
    (poller,) = follower._pollers.values()
    now_ms = wall_ms()
    request_budget.wall_ms = lambda: now_ms
    polls = []
    for _ in range(WARM_UP_POLLS + rounds):
        started_ms = wall_ms()
        before_s = read_cpu_s(os.getpid())
        interval_s = await poller._poll()
        polls.append((read_cpu_s(os.getpid()) - before_s, interval_s))
        now_ms += round(interval_s * 1000)
        assert any(record.read_ms >= started_ms for record in poller.list_records())
    return polls[WARM_UP_POLLS:]


async def measure_runner(folder, plan, rounds):
    runner = Runner(folder)
    await start_runner(runner, {})
    loaded = [name for name in sys.modules if name.startswith("corral.runner.follow")]
    without_token = len(loaded) + len(processes.children())
    before_mib = read_resident_mib()
    await start_runner(runner, {"shop": plan})
    polls = await time_polls(runner, rounds)
    assert not processes.children()
    memory_mib = read_resident_mib() - before_mib
    await runner.stop()
    return polls, {"memory_mib": memory_mib, "without_token": without_token}


def run_runner(*arguments):
    return asyncio.run(measure_runner(*arguments))


def measure(count, rounds):
    """The runner has a fresh process, so that neither the mock nor an earlier import counts."""
    from corral.runner.follow.records import Address
    from tests.harness.forge.mocks import GitHubMock

    with (
        tempfile.TemporaryDirectory() as name,
        GitHubMock(Path(name, "forge")) as forge,
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor,
    ):
        address = Address("shared", channel="chat", is_from_person=True)
        plan = store_records(Path(name, f"channels/pulls-{AGENT}/a2a"), forge, count, address)
        Path(name, "token").write_text(f"T={forge.token}\n")
        polls, figures = executor.submit(run_runner, Path(name), plan, rounds).result()
    figures["poll_cpu_ms"] = take_median(1000 * cpu_s for cpu_s, _ in polls)
    figures["cpu_percent"] = take_median(100 * cpu_s / interval_s for cpu_s, interval_s in polls)
    return figures


async def time_changes(folder, forge):
    """Follow pull requests with a runner's own timers and processes, while they all change."""
    from tests.harness.forge.waves import DUE_S, INTERVAL_S, Waves

    waves = Waves(forge, CHANGING_COUNT)
    (folder / "token").write_text(f"T={forge.token}\n")
    plan = ForgePlan(variable="T", kind=forge.kind, url=forge.url, repository=forge.repository)
    await asyncio.sleep(FORGE_LAG_S)
    runner = Runner(folder)
    await start_runner(runner, {"shop": plan})
    runner.list_missing()  # as at a runner's start, this reads the token
    follower = runner._starter._acp_sources["a2a"].follower
    waves.follow(follower._store)
    started_s = time.monotonic()
    follower._poll_soon("shop")
    await asyncio.sleep(LEAD_S)
    for index, change in enumerate(DUE_S):
        await asyncio.sleep(INTERVAL_S if index else 0)
        waves.change_all(change)
    while not waves.is_all_told and waves.find_longest_delay_s() < 2 * DELAY_MAX_S:  # noqa: ASYNC110
        await asyncio.sleep(1)
    await runner.stop()
    figures = {
        "delay_s": waves.find_longest_delay_s(),
        "requests": len(forge.requests),
        "seconds": time.monotonic() - started_s,
    }
    if forge.limiter:
        figures["counted_requests"] = forge.limiter.used.total()
    return figures


def measure_changes(kind):
    from tests.harness.forge.mocks import GitHubMock, GitLabMock
    from tests.harness.forge.rate_limiter import RateLimiter

    mock = GitHubMock if kind == "github" else GitLabMock
    with tempfile.TemporaryDirectory() as name, mock(Path(name, "forge")) as forge:
        forge.limiter = RateLimiter(5000, 3600) if kind == "github" else None
        return asyncio.run(time_changes(Path(name), forge))


def show(figures):
    for count in COUNTS:
        print(f"{count} pull requests: {listed(figures[str(count)])}")
    for kind in CHANGING_FORGES:
        if kind in figures:
            print(f"{CHANGING_COUNT} that change, {kind}: {listed(figures[kind])}")
    show_bounds(figures["bounds"])


def main():
    parser = make_parser("follow", __doc__)
    parser.add_argument(
        "--quick", action="store_true", help="5 polls instead of 15, and no changes"
    )
    given = parser.parse_args()
    figures = {str(count): measure(count, 5 if given.quick else 15) for count in COUNTS}
    figures["cpu_ratio"] = figures["500"]["cpu_percent"] / figures["50"]["cpu_percent"]
    if given.quick:
        figures["left_to_full_run"] = ["how soon changes are told"]
    else:
        context = multiprocessing.get_context("spawn")
        with ProcessPoolExecutor(len(CHANGING_FORGES), context) as executor:
            results = executor.map(measure_changes, CHANGING_FORGES)
            figures |= zip(CHANGING_FORGES, results, strict=True)
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(given, figures, show)


if __name__ == "__main__":
    sys.exit(main())
