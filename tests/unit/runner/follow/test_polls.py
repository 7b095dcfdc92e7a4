"""What a poll asks of a forge, and how often it may."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from corral.runner.follow import allowance, news, poller
from corral.runner.follow.orders import Order, Outcome, Subject, parse_order, parse_outcome
from corral.runner.follow.poll_main import run_poll
from corral.runner.follow.records import QUIET_MAX_MS, Address
from corral.runner.follow.views import Depth
from corral.runner.forge.tokens import build_routes
from tests.harness.forge.mocks import GitHubMock, GitLabMock, Response
from tests.unit.runner.follow.test_news import MINUTE, NOW, RECORD, open_shelf, quiet_spool, see
from tests.unit.runner.forge.test_git_proxy import plan_mock

__all__ = ["quiet_spool"]


@pytest.mark.suite("ci")
@pytest.mark.parametrize("kind", [GitHubMock, GitLabMock])
async def test_a_poll_reads_what_has_changed_and_keeps_to_its_allowance(
    kind, tmp_path, blockbuster
):
    async def poll(requests_max=100, spare=0):
        subjects = [
            Subject(n, view, Depth.NOTHING if view else Depth.ALL) for n, view in views.items()
        ]
        order = Order(route, subjects, requests_max, spare, uses_list=True, may_fix=True)
        before = len(forge.requests)
        outcome = await run_poll(parse_order(json.loads(json.dumps(order))))
        outcome = parse_outcome(json.loads(json.dumps(outcome)))
        assert outcome.requests == len(forge.requests) - before
        views.update(outcome.views)
        return outcome

    blockbuster.deactivate()
    with kind(tmp_path) as forge:
        route = build_routes({"shop": plan_mock(forge)}, {"SHOP_TOKEN": forge.token})["shop"]
        heads = [forge.add_commit(f"corral/{name}", {name: "new"}) for name in "abcd"]
        views = dict.fromkeys(forge.add_pull(f"corral/{name}") for name in "abcd")
        assert list((await poll(requests_max=3)).views) == [1]
        await poll()
        await poll()
        quiet = await poll()
        assert (quiet.views, quiet.requests, quiet.is_complete) == ({}, 2, True)

        forge.set_role("lead", "write")
        forge.add_review(2, "lead", "changes requested", "Why?")
        forge.add_comment(2, "visitor", "Me too")
        forge.end_pull(3, "merged")
        assert list((await poll()).views) == [2, 3]
        assert [review.author for review in views[2].reviews] == ["lead"]
        assert not [one for one in forge.requests if "visitor" in one.path + one.raw_query]
        assert not views.pop(3).status.is_open

        base = forge.add_commit("main", {"d": "other"})
        await poll()
        assert [view.status.has_conflict for view in views.values()] == [False, False, True]
        assert views[2].reviews

        for commit, name in ((heads[0], "unit"), (heads[1], "lint"), (base, "unit")):
            forge.set_check(commit, name, "failure")
        await poll(spare=100)
        assert [view.fails_on_base for view in views.values()] == [True, False, False]

        broken = (f"{forge.api_path}/pulls/1", f"{forge.api_path}/merge_requests/1")
        for fault in (Response(500), Response(504), Response(200, {"unexpected": "shape"})):
            forge.intercept = lambda request, fault=fault: fault if request.path in broken else None
            assert list((await poll(spare=100)).views) == [2, 4]

        busy = Response(503, {}, {"Retry-After": "300"})
        forge.intercept = lambda request: busy if request.path in broken else None
        assert (await poll(spare=100)).wait_s == 300

        forge.intercept = lambda _: Response(429, {}, {"Retry-After": "900"})
        limited = await poll()
        assert (limited.wait_s, limited.refusal, limited.requests) == (900, "", 1)
        forge.intercept = lambda _: None
        forge.is_expired = True
        assert "SHOP_TOKEN has expired" in (await poll()).refusal


def test_no_hour_has_a_thousand_requests_even_across_restarts(tmp_path, monkeypatch):
    now_ms = 10**12
    monkeypatch.setattr(allowance, "wall_ms", lambda: now_ms)
    route = {"token": "a-token-for-tests"}
    total = 0
    while now_ms < 10**12 + 3_600_000:
        allowances = allowance.Allowances(tmp_path)
        count = int(allowances.read(route)) + 40  # the last reading overdraws it
        allowances.spend(route, count)
        total += count
        now_ms += round(allowances.find_delay_s(route, 6) * 1000)
    assert 800 < total <= 1000
    assert allowances.read({"token": "another-token"}) == allowance.SAVED_MAX


class Polling:
    """A poller on a clock that only waits advance. Each poll costs 40 requests."""

    def __init__(self, folder):
        self.folder = folder
        self.now_ms = NOW
        self.views = {}  # what the forge shows
        self.orders = []
        self.restart()

    def restart(self):
        self.shelf = open_shelf(self.folder)
        route = {"token": "a-token-for-tests", "repository": RECORD.repository}
        means = poller.Means(
            plan=SimpleNamespace(projects={"shop": {"follow": "fix"}}, forges={"shop": route}),
            git=self,
            shelf=self.shelf,
            allowances=allowance.Allowances(self.folder),
            homes=self.folder,
            is_worked_on=self.deny,
            is_touched=self.deny,
        )
        self.poller = poller.Poller("shop", means)

    def add(self, view, **fields):
        """Add one whose past is reported."""
        record = news.observe(RECORD._replace(skips_past=True), view, NOW)
        return self.shelf.save(record._replace(**{"read_ms": NOW + MINUTE} | fields))

    async def deny(self, _record):
        return False

    async def sleep(self, delay_s):
        self.now_ms += round(delay_s * 1000)

    async def read_output(self, _command, _environment, _confinement, question):
        self.orders.append(parse_order(json.loads(question)))
        return json.dumps(Outcome(self.views, list(self.views), requests=40, is_complete=True))


@pytest.fixture
def polling(tmp_path, monkeypatch, blockbuster, quiet_spool):
    blockbuster.deactivate()
    made = Polling(tmp_path)
    for module in (allowance, poller):
        monkeypatch.setattr(module, "wall_ms", lambda: made.now_ms)
    monkeypatch.setattr(allowance, "asyncio", SimpleNamespace(Lock=asyncio.Lock, sleep=made.sleep))
    return made


async def test_the_readings_before_many_turns_keep_to_the_allowance(polling):
    record = polling.add(see("failed"))
    await asyncio.gather(*(polling.poller.refresh(record) for _ in range(26)))
    assert polling.now_ms > NOW + 60 * MINUTE


async def test_checks_that_somebody_may_rerun_are_read_before_those_that_passed(polling):
    polling.now_ms = NOW + 100 * MINUTE
    polling.add(see("passed"), number=1, read_ms=NOW + 80 * MINUTE)
    polling.add(see("failed"), number=2, read_ms=NOW + 99 * MINUTE)
    polling.add(see("passed"), number=3)
    await polling.poller._poll()
    assert [subject.number for subject in polling.orders[0].subjects] == [3, 2, 1]


async def test_only_a_reading_after_14_quiet_days_ends_following(polling):
    polling.add(see("passed"))
    polling.now_ms = NOW + QUIET_MAX_MS + MINUTE  # after downtime
    await polling.poller._poll()  # and in an outage
    polling.views = {RECORD.number: see("passed", branch=RECORD.branch, has_conflict=True)}
    await polling.poller._poll()
    assert [record.reported for record in polling.poller.list_records()] == [["conflict:a"]]
    for quiet_ms, count in ((QUIET_MAX_MS, 1), (1, 0)):
        polling.now_ms += quiet_ms
        await polling.poller._poll()
        polling.restart()
        assert len(polling.poller.list_records()) == count


async def test_the_end_of_a_pull_request_without_a_chat_ends_following(polling):
    polling.add(see("passed"), address=Address("owner"))
    polling.views = {RECORD.number: see(state="merged")}
    await polling.poller._poll()
    assert not polling.shelf.records
