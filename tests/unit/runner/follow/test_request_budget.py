"""How many requests a token's budget gives to a poller that takes all it can."""

import json

import pytest

from corral.core.clock import wall_ms
from corral.runner.follow.request_budget import BURST_MAX, RequestBudgets
from corral.runner.forge.api.rate_limits import RateLimit, parse_rate_limits, read_wait_s
from tests.harness.forge.rate_limiter import RateLimiter
from tests.suites import sample_cases
from tests.unit.runner.follow.test_event_rules import MINUTE, NOW

ROUTE = {"token": "a-token-for-tests"}
OVERDRAFT = 12  # the last reading of a poll


@pytest.fixture(autouse=True)
def stopped_clock(clock):
    clock.stop(wall_ms=NOW)


def poll_greedily(folder, clock, minutes, limiter=None):
    """Return the requests of that time. The runner restarts before each poll."""
    total = 0
    end_ms = wall_ms() + minutes * MINUTE
    while wall_ms() < end_ms:
        budgets = RequestBudgets(folder)
        if delay_s := budgets.find_delay_s(ROUTE, 6):
            clock.advance(max(delay_s, 10))
            continue
        budget = budgets.read(ROUTE)
        count = int(min([budget.level, *(one.level for one in budget.quotas.values())])) + OVERDRAFT
        stated = {}
        if limiter:
            count = count if budget.quotas else OVERDRAFT  # a poll heeds a limit once it sees one
            assert all(limiter.count("core") for _ in range(count))
            limit = parse_rate_limits(limiter.format_headers("github", "core"))["core"]
            stated = {"core": limit._replace(used=count)}
        budgets.spend(ROUTE, count, stated)
        total += count
    return total


@pytest.mark.suite("ci")
def test_without_a_stated_limit_polling_averages_two_requests_a_second(tmp_path, clock):
    assert 1.8 < poll_greedily(tmp_path, clock, 20) / 1200 <= 2
    assert RequestBudgets(tmp_path).read({"token": "another-token"}).level == BURST_MAX


@pytest.mark.parametrize("start_s", sample_cases([3590, 1800], every=2))
def test_no_window_has_more_than_half_of_a_stated_limit(tmp_path, clock, start_s):
    clock.advance(start_s)
    limiter = RateLimiter(5000, 3600)
    poll_greedily(tmp_path, clock, 91, limiter)
    assert 1800 < max(limiter.used.values()) <= 2500


def test_polling_slows_down_as_others_use_up_the_limit_and_never_reaches_it(tmp_path, clock):
    counts = []
    for others in (0, 4000, 4900):
        limiter = RateLimiter(5000, 3600, others)
        counts.append(poll_greedily(tmp_path / str(others), clock, 59, limiter))
        clock.advance(3600 - wall_ms() / 1000 % 3600)
    assert counts[0] > 2 * counts[1] > 8 * counts[2] > 0


def test_a_used_up_limit_holds_until_its_reset(tmp_path, clock):
    budgets = RequestBudgets(tmp_path)
    budgets.spend(ROUTE, 1, {"core": RateLimit(5000, remaining=0, reset_s=900, used=1)})
    assert budgets.find_delay_s(ROUTE, 6) == 900
    clock.advance(910)
    assert budgets.find_delay_s(ROUTE, 6) == 0


def test_the_count_of_release_0_10_is_read(tmp_path):
    budgets = RequestBudgets(tmp_path)
    budgets.spend(ROUTE, 0, {})
    [path] = tmp_path.glob("*.count")
    path.write_text(json.dumps([17.5, NOW]))
    assert budgets.read(ROUTE).level == 17.5


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({"RateLimit-Limit": "90", "RateLimit-Remaining": "8", "RateLimit-Reset": "7"}, (90, 8, 7)),
        ({"X-RateLimit-Limit": "90"}, (90, 90, 3600)),
        ({"RateLimit-Policy": '"a";q=90;w=600', "RateLimit": '"a";r=8;t=7'}, (90, 8, 7)),
        (
            {"RateLimit-Limit": "2", "RateLimit-Remaining": "89", "RateLimit-Observed": "1"},
            (90, 89, 60),
        ),
        ({"X-RateLimit-Limit": "0"}, None),
        ({"X-RateLimit-Limit": "many", "RateLimit-Policy": ";;=,"}, None),
    ],
)
def test_limits_are_read_from_each_form_of_header(headers, expected):
    limits = [limit[:3] for limit in parse_rate_limits(headers).values()]
    assert limits == ([expected] if expected else [])


def test_a_reset_is_by_the_servers_clock():
    headers = {"RateLimit-Remaining": "0", "RateLimit-Reset": str(NOW // 1000 + 3700)}
    assert read_wait_s(headers | {"Date": "Thu, 01 Jan 2026 01:00:00 GMT"}) == 100
