"""What a poll asks of a forge, and how often it may."""

import asyncio
import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from corral.core import codec
from corral.core.clock import wall_ms
from corral.runner.follow import event_rules, poller, request_budget
from corral.runner.follow.poll_main import run_poll
from corral.runner.follow.poll_messages import (
    PollRequest,
    PollResult,
    PollTarget,
)
from corral.runner.follow.records import Address
from corral.runner.follow.snapshots import ReadDepth
from corral.runner.forge.setup.tokens import build_routes
from tests.harness.forge.mocks import GitHubMock, GitLabMock, Response
from tests.unit.runner.follow.test_event_rules import (
    MINUTE,
    NOW,
    RECORD,
    open_store,
    quiet_spool,
    see,
)
from tests.unit.runner.forge.pushing.test_git_proxy import plan_mock

__all__ = ["quiet_spool"]


@pytest.mark.suite("ci")
@pytest.mark.parametrize("kind", [GitHubMock, GitLabMock])
async def test_a_poll_reads_what_has_changed_within_its_allowance(kind, tmp_path, blockbuster):
    async def poll(requests_max=100, spare=0):
        targets = [
            PollTarget(n, snapshot, ReadDepth.NOTHING if snapshot else ReadDepth.ALL)
            for n, snapshot in snapshots.items()
        ]
        request = PollRequest(route, targets, requests_max, spare, uses_list=True, may_fix=True)
        before = len(forge.requests)
        outcome = await run_poll(codec.convert(json.loads(codec.encode(request)), PollRequest))
        outcome = codec.convert(json.loads(codec.encode(outcome)), PollResult)
        assert outcome.requests == len(forge.requests) - before
        snapshots.update(outcome.snapshots)
        return outcome

    blockbuster.deactivate()
    with kind(tmp_path) as forge:
        route = build_routes({"shop": plan_mock(forge)}, {"SHOP_TOKEN": forge.token})["shop"]
        heads = [forge.add_commit(f"corral/{name}", {name: "new"}) for name in "abcd"]
        snapshots = dict.fromkeys(forge.add_pull(f"corral/{name}") for name in "abcd")
        assert list((await poll(requests_max=3)).snapshots) == [1]
        await poll()
        await poll()
        quiet = await poll()
        assert (quiet.snapshots, quiet.requests, quiet.is_complete) == ({}, 2, True)

        forge.set_role("lead", "write")
        forge.add_review(2, "lead", "changes requested", "Why?")
        forge.add_comment(2, "visitor", "Me too")
        forge.end_pull(3, "merged")
        assert list((await poll()).snapshots) == [2, 3]
        assert [review.author for review in snapshots[2].reviews] == ["lead"]
        assert not [one for one in forge.requests if "visitor" in one.path + one.raw_query]
        assert not snapshots.pop(3).status.is_open

        base = forge.add_commit("main", {"d": "other"})
        await poll()
        conflicts = [snapshot.status.has_conflict for snapshot in snapshots.values()]
        assert conflicts == [False, False, True]
        assert snapshots[2].reviews

        for commit, name in ((heads[0], "unit"), (heads[1], "lint"), (base, "unit")):
            forge.set_check(commit, name, "failure")
        await poll(spare=100)
        assert [snapshot.fails_on_base for snapshot in snapshots.values()] == [True, False, False]

        broken = (f"{forge.api_path}/pulls/1", f"{forge.api_path}/merge_requests/1")
        for fault in (Response(500), Response(504), Response(200, {"unexpected": "shape"})):
            forge.intercept = lambda request, fault=fault: fault if request.path in broken else None
            assert list((await poll(spare=100)).snapshots) == [2, 4]

        busy = Response(503, {}, {"Retry-After": "300"})
        forge.intercept = lambda request: busy if request.path in broken else None
        assert (await poll(spare=100)).wait_s == 300

        forge.intercept = lambda _: Response(429, {}, {"Retry-After": "900"})
        limited = await poll()
        assert (limited.wait_s, limited.refusal, limited.requests) == (900, "", 1)
        forge.intercept = lambda _: None
        forge.is_expired = True
        assert "SHOP_TOKEN has expired" in (await poll()).refusal


class Polling:
    """A poller without a forge or a child process. Each poll costs 40 requests."""

    def __init__(self, folder):
        self.folder = folder
        self.snapshots = {}  # what the forge shows
        self.poll_requests = []
        self.restart()

    def restart(self):
        self.store = open_store(self.folder)
        route = dict.fromkeys(("kind", "url", "variable", "branch", "base", "journal"), "")
        route |= {"token": "a-token-for-tests", "repository": RECORD.repository, "secrets": []}
        context = poller.PollerContext(
            plan=SimpleNamespace(projects={"shop": {"follow": "fix"}}, forges={"shop": route}),
            git=self,
            store=self.store,
            budgets=request_budget.RequestBudgets(self.folder),
            homes=self.folder,
            is_in_use=self.deny,
            may_be_in_use=self.deny,
        )
        self.poller = poller.Poller("shop", context)

    def add(self, snapshot, **fields):
        """Add one whose past is reported."""
        record = event_rules.apply_snapshot(replace(RECORD, skips_past=True), snapshot, NOW)
        return self.store.save(replace(record, **{"read_ms": NOW + MINUTE} | fields))

    async def deny(self, _record):
        return False

    async def read_output(self, _command, _environment, _confinement, question):
        self.poll_requests.append(codec.convert(json.loads(question), PollRequest))
        return codec.encode(
            PollResult(self.snapshots, list(self.snapshots), requests=40, is_complete=True)
        )


@pytest.fixture
def polling(tmp_path, clock, blockbuster, quiet_spool):
    blockbuster.deactivate()
    clock.stop(wall_ms=NOW)
    clock.skip_waits(request_budget)
    return Polling(tmp_path)


async def test_the_readings_before_many_turns_keep_to_the_request_budget(polling):
    record = polling.add(see("failed"))
    await asyncio.gather(*(polling.poller.refresh(record) for _ in range(26)))
    assert wall_ms() > NOW + 7 * MINUTE


async def test_checks_that_somebody_may_rerun_are_read_before_those_that_passed(polling, clock):
    clock.advance(100 * 60)
    polling.add(see("passed"), number=1, read_ms=NOW + 99 * MINUTE - 1000)
    polling.add(see("failed"), number=2, read_ms=NOW + 99 * MINUTE)
    polling.add(see("passed"), number=3)
    await polling.poller._poll()
    assert [target.number for target in polling.poll_requests[0].targets] == [3, 2, 1]


async def test_the_end_of_a_pull_request_without_a_chat_ends_following(polling):
    polling.add(see("passed"), address=Address("owner"))
    polling.snapshots = {RECORD.number: see(state="merged")}
    await polling.poller._poll()
    assert not polling.store.records


@pytest.mark.suite("ci")
@pytest.mark.parametrize("kind", [GitHubMock, GitLabMock])
async def test_a_corral_comment_stays_a_review_when_it_is_cached(kind, tmp_path, blockbuster):
    blockbuster.deactivate()
    with kind(tmp_path) as forge:
        route = build_routes({"shop": plan_mock(forge)}, {"SHOP_TOKEN": forge.token})["shop"]
        forge.add_commit("corral/a", {"a": "new"})
        target = PollTarget(forge.add_pull("corral/a"), None, ReadDepth.ALL)
        forge.set_role("lead", "write")
        forge.add_comment(1, "lead", "/corral rename it")
        forge.add_comment(1, "lead", "Thanks")
        request = PollRequest(route, [target], 100, response_cache=str(tmp_path / "cache"))
        for _ in range(2):
            snapshot = (await run_poll(request)).snapshots[1]
            assert [review.author for review in snapshot.reviews] == ["lead"]
