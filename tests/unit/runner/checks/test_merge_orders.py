"""Which pull requests are compared, and how long their merge order is shown."""

import signal
import subprocess
import sys
from dataclasses import replace
from unittest.mock import Mock

import pytest

from corral.core.wire.pulls import COMPARED_MAX, OrderResult, Standing
from corral.local.servers.wait import until_true
from corral.runner.checks import order_watch, repository
from corral.runner.follow.merge_orders import MergeOrders, group_records
from tests.lint.repository import ROOT
from tests.unit.runner.checks.forge_repository import run_git
from tests.unit.runner.checks.order_site import OrderSite, make_record
from tests.unit.runner.runner_host import WAIT_S


@pytest.fixture
def blockbuster():
    """The runner has no threads, and so writes its files on the loop."""


@pytest.fixture
def site(tmp_path, monkeypatch):
    made = OrderSite(tmp_path, monkeypatch)
    for number, name in enumerate(("left", "middle", "right"), 1):
        made.push(f"work/{number}", {name: ""})
    return made


def test_a_stack_follows_its_parent_and_homes_stay_apart():
    groups = group_records(
        [
            make_record(1, base="work/3"),
            make_record(2),
            make_record(3),
            make_record(4, base="work/1"),
            make_record(5, base="work/2", home="guest"),
            make_record(6, base="work/7"),
            make_record(7, base="work/6"),
        ]
    )
    assert {
        (group.home, group.base): [(*one.ancestors, one.record.number) for one in members]
        for group, members in groups.items()
    } == {
        ("owner", "main"): [(2,), (3,), (3, 1), (3, 1, 4)],
        ("guest", "work/2"): [(5,)],
        ("owner", "work/7"): [(6,)],
        ("owner", "work/6"): [(7,)],
    }


def test_a_pull_request_that_is_alone_on_its_base_starts_nothing(tmp_path):
    checker = Mock()
    records = [make_record(1), make_record(2, base="release"), make_record(3, home="guest")]
    assert not MergeOrders(tmp_path, lambda: records, checker).find_places()
    assert not checker.mock_calls


@pytest.mark.parametrize(
    "change",
    [
        "main",
        pytest.param("work/2", marks=pytest.mark.suite("ci")),
        pytest.param("unread", marks=pytest.mark.suite("ci")),
    ],
)
async def test_a_pass_is_withdrawn_as_soon_as_a_commit_changes(site, change):
    run_git(site.server, "branch", "-qD", "work/3")
    async with site.follow():
        await site.wait_for_pass()
        changed = []
        site.orders.listeners.append(changed.extend)
        if change == "unread":
            site.records[2] = replace(site.records[2], changed_ms=1)
        else:
            site.push(change, {"new": ""}, start=change)
            site.poll()
        assert {(one.order, one.result) for one in site.places.values()} == {((), OrderResult.NONE)}
        assert set(changed) == {record.key for record in site.records.values()}


@pytest.mark.suite("ci")
async def test_a_head_that_cannot_be_fetched_stops_no_other(site):
    async with site.follow():
        site.records[3] = make_record(3, head="1" * 40)
        places = await site.wait_for_pass()
    assert (places[1].order, places[3].standing) == ((1, 2), Standing.UNTESTED)


@pytest.mark.suite("ci")
async def test_a_run_outlasts_a_change_that_leaves_its_tree(site):
    run_git(site.server, "branch", "-qD", "work/3")
    site.may_end.clear()
    async with site.follow():
        await until_true(site.list_runs, WAIT_S, "a run")
        site.push("main", {"left": ""})
        site.poll()
        assert site.places[2].standing is Standing.UNTESTED
        await until_true(lambda: site.places[2].result is OrderResult.PENDING, WAIT_S, "the order")
        site.may_end.set()
        await site.wait_for_pass()
    assert site.list_runs() == ["README left middle"]


@pytest.mark.suite("full")
async def test_only_the_oldest_are_compared(site):
    for number in range(3, COMPARED_MAX + 2):
        site.push(f"work/{number}", {str(number): ""})
    async with site.follow():
        places = await site.wait_for_pass()
    assert places[1].order == tuple(range(1, COMPARED_MAX + 1))
    assert places[COMPARED_MAX + 1].standing is Standing.OVER_LIMIT


@pytest.mark.suite("ci")
@pytest.mark.parametrize("point", [repository.FILLED, order_watch.FOUND])
async def test_a_kill_repeats_no_run(site, tmp_path, point):
    command = [sys.executable, "-m", OrderSite.__module__, tmp_path, point]
    variables = site.plan.environment | {"PYTHONPATH": f"{ROOT}/python:{ROOT}"}
    assert subprocess.run(command, env=variables, check=False).returncode == -signal.SIGKILL

    async with site.follow():
        places = await site.wait_for_pass()

    assert (places[3].order, places[3].breaks_with) == ((1, 2), (1,))
    assert len(site.list_runs()) == len(set(site.list_runs()))
