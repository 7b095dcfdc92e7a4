"""Merge orders with real git and stored results, but without sandboxes or polls.

As a program, it gets a folder and a crash point, and works the order out until it is killed there.
"""

import asyncio
import contextlib
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from corral.core import crashpoints
from corral.core.wire.pulls import OrderResult, Standing
from corral.local.servers.wait import until_true
from corral.runner.checks import order_watch
from corral.runner.checks.checker import Checker
from corral.runner.checks.outcomes import CheckResult, CheckState
from corral.runner.checks.queue import CheckQueue
from corral.runner.follow.merge_orders import MergeOrders
from corral.runner.follow.records import Address, PullRecord
from corral.runner.follow.snapshots import Snapshot
from corral.runner.forge.facts import Pull
from corral.runner.forge.statuses.status import ChecksResult, Status
from tests.unit.runner.checks.forge_repository import ForgeRepository, run_git
from tests.unit.runner.runner_host import WAIT_S


def make_record(number, head="1" * 40, base="main", home="owner", **status):
    pull = Pull(number, "", "open", head, base, branch=f"work/{number}")
    snapshot = Snapshot(replace(Status(head, pull, ChecksResult.PASSED), **status))
    return PullRecord("shop", "acme/shop", number, pull.branch, "", Address(home), 0, snapshot)


class OrderSite(ForgeRepository):
    """Each branch `work/N` is a pull request. The check fails with both `left` and `right`."""

    def __init__(self, folder, monkeypatch):
        super().__init__(folder, monkeypatch)
        monkeypatch.setattr(order_watch, "SETTLE_S", 0)
        self.may_end = asyncio.Event()
        self.may_end.set()
        self.records = {}
        self.orders = None

    def poll(self):
        base = run_git(self.server, "rev-parse", "main")
        listing = ("for-each-ref", "--format=%(refname:lstrip=3) %(objectname)", "refs/heads/work")
        self.records.clear()
        for line in run_git(self.server, *listing).splitlines():
            number, head = line.split()
            record = make_record(int(number), head)
            snapshot = replace(record.snapshot, base_commit=base)
            self.records[record.number] = replace(record, snapshot=snapshot)

    @contextlib.asynccontextmanager
    async def follow(self):
        self.poll()
        checker = Checker(
            self.plan, self.folder / "checks", self.start_runner(), self, CheckQueue()
        )
        self.orders = MergeOrders(self.folder / "orders/matrix", self.records.values, checker)
        task = asyncio.create_task(self.orders.keep_current())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])

    @property
    def places(self):
        places = self.orders.find_places()
        return {number: places.get(record.key) for number, record in self.records.items()}

    async def wait_for_pass(self):
        def has_passed():
            first = next(iter(self.places.values()))
            return first.result is OrderResult.PASSED and first.standing is not Standing.UNTESTED

        await until_true(has_passed, WAIT_S, "the order to pass")
        return self.places

    def list_runs(self):
        """Return the files of each started run."""
        file = self.folder / "runs"
        return file.read_text().splitlines() if file.exists() else []

    async def run(self, _project, _home, repository, commit):
        files = run_git(repository.objects.parent, "ls-tree", "--name-only", commit).split()
        with (self.folder / "runs").open("a") as runs:
            print(*files, file=runs)
        await self.may_end.wait()
        fails = {"left", "right"} <= set(files)
        return CheckResult(state=CheckState.FAILED if fails else CheckState.PASSED)

    async def digest_inputs(self, _project):
        return ""

    def digest_limits(self, _project):
        return ""


async def follow_until_killed(folder, point):
    crashpoints.arm(point)
    site = OrderSite(Path(folder), pytest.MonkeyPatch())
    async with site.follow():
        await site.wait_for_pass()


if __name__ == "__main__":
    asyncio.run(follow_until_killed(*sys.argv[1:]))
