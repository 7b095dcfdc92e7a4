"""`./corral bench follow`: what a runner spends on quiet pull requests on a mock of GitHub.

The polls run one after another, each with the requests that its interval has earned. Their CPU
time, with that of their processes, is divided by the intervals that the poller asks for.
"""

import asyncio
import multiprocessing
import os
import re
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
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
BOUNDS: Bounds = {
    "50: CPU, % of a core": (("50", "cpu_percent"), 1.0, 1.0, False),
    "50: between polls, MiB": (("50", "memory_mib"), 15.0, 15.0, False),
    "500: CPU, times that of 50": (("cpu_ratio",), 10.0, 10.0, False),
    "no token: modules, children": (("50", "without_token"), 0.0, 0.0, False),
}


def read_resident_mib():
    return int(re.search(r"VmRSS:\s*(\d+)", Path("/proc/self/status").read_text())[1]) / 1024


def store_records(folder, forge, count):
    """Open that many pull requests, whose checks passed a day ago. Return their forge's plan."""
    from corral.runner.follow import news
    from corral.runner.follow.orders import Order, Subject
    from corral.runner.follow.poll_main import run_poll
    from corral.runner.follow.records import Address, Followed
    from corral.runner.follow.shelf import Shelf
    from corral.runner.follow.views import Depth
    from corral.runner.forge.tokens import build_routes

    commit = forge.add_commit("corral/1", {"file": "new"})
    forge.set_check(commit, "unit", "success")
    for number in range(1, count + 1):
        (forge.bare / f"refs/heads/corral/{number}").write_text(f"{commit}\n")
        forge.add_pull(f"corral/{number}", body="A description. " * 100)
    plan = ForgePlan(variable="T", kind=forge.kind, url=forge.url, repository=forge.repository)
    route = build_routes({"shop": plan}, {"T": forge.token})["shop"]
    order = Order(route, [Subject(1, None, Depth.ALL)], requests_max=100)
    view = asyncio.run(run_poll(order)).views[1]._replace(base_commit=forge.read_branch("main"))
    shelf = Shelf(folder / f"channels/pulls-{AGENT}/a2a", spool=None)
    address = Address("shared", channel="chat", is_persons=True)
    for one in forge.pulls:
        pull = view.status.pull._replace(number=one.number, branch=one.branch, updated=one.updated)
        seen = view._replace(status=view.status._replace(pull=pull))
        record = Followed("shop", forge.repository, one.number, one.branch, pull.url, address, 0)
        record = record._replace(skips_past=True, read_ms=wall_ms())
        shelf.save(news.observe(record, seen, wall_ms() - 86_400_000))
    (folder / "token").write_text(f"T={forge.token}\n")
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
    from corral.runner.follow import allowance

    follower = runner._starter._pools["a2a"].follower
    await follower.close()  # its own timer
    runner.list_missing()  # as at a runner's start, this reads the token
    (poller,) = follower._pollers.values()
    now_ms = wall_ms()
    allowance.wall_ms = lambda: now_ms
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
    from tests.harness.forge.mocks import GitHubMock

    with (
        tempfile.TemporaryDirectory() as name,
        GitHubMock(Path(name, "forge")) as forge,
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor,
    ):
        plan = store_records(Path(name), forge, count)
        polls, figures = executor.submit(run_runner, Path(name), plan, rounds).result()
    figures["poll_cpu_ms"] = take_median(1000 * cpu_s for cpu_s, _ in polls)
    figures["cpu_percent"] = take_median(100 * cpu_s / interval_s for cpu_s, interval_s in polls)
    return figures


def show(figures):
    for count in COUNTS:
        print(f"{count} pull requests: {listed(figures[str(count)])}")
    show_bounds(figures["bounds"])


def main():
    parser = make_parser("follow", __doc__)
    parser.add_argument("--quick", action="store_true", help="5 polls instead of 15")
    given = parser.parse_args()
    figures = {str(count): measure(count, 5 if given.quick else 15) for count in COUNTS}
    figures["cpu_ratio"] = figures["500"]["cpu_percent"] / figures["50"]["cpu_percent"]
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(given, figures, show)


if __name__ == "__main__":
    sys.exit(main())
