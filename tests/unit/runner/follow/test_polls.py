"""What a poll asks of a forge, and how often it may."""

import json

import pytest

from corral.runner.follow import allowance
from corral.runner.follow.orders import Order, Subject, parse_order, parse_outcome
from corral.runner.follow.poll_main import run_poll
from corral.runner.follow.views import Depth
from corral.runner.forge.tokens import build_routes
from tests.harness.forge.mocks import GitHubMock, GitLabMock, Response
from tests.unit.runner.forge.test_git_proxy import plan_mock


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
        forge.intercept = lambda request: Response(500) if request.path in broken else None
        assert list((await poll(spare=100)).views) == [2, 4]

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
