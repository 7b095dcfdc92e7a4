"""How soon events are told, and at what cost: the poller's loop on a mock and a stopped clock."""

import asyncio
import contextlib
import json
import os
from types import SimpleNamespace

import pytest

from corral.core import codec
from corral.runner.follow import poller, request_budget
from corral.runner.follow.event_rules import ConditionKind
from corral.runner.follow.poll_main import run_poll
from corral.runner.follow.poll_messages import PollRequest
from corral.runner.forge.setup.tokens import build_routes
from tests.harness.forge.mocks import ForgejoMock, GitHubMock, GitLabMock, Response
from tests.harness.forge.rate_limiter import RateLimiter
from tests.harness.forge.waves import DUE_S, INTERVAL_S, Waves
from tests.suites import sample_cases
from tests.unit.runner.follow.test_event_rules import NOW, list_spooled, open_store, quiet_spool
from tests.unit.runner.forge.pushing.test_git_proxy import plan_mock

__all__ = ["quiet_spool"]
in_ci = pytest.mark.suite("ci")


class Following:
    """A poller whose polls run in this process, and keep nothing in memory, like its children."""

    def __init__(self, forge, count, folder, clock):
        self.forge = forge
        self.waves = Waves(forge, count)
        self.folder = folder
        self._clock = clock
        self._task = None
        self._store = open_store(folder)
        self.waves.follow(self._store)

    async def restart(self):
        await self.stop()
        routes = build_routes({"shop": plan_mock(self.forge)}, {"SHOP_TOKEN": self.forge.token})
        context = poller.PollerContext(
            plan=SimpleNamespace(projects={"shop": {"follow": "fix"}}, forges=routes),
            git=self,
            store=self._store,
            budgets=request_budget.RequestBudgets(self.folder),
            homes=self.folder,
            is_in_use=self.deny,
            may_be_in_use=self.deny,
        )
        self.poller = poller.Poller("shop", context)
        self._task = asyncio.create_task(self.poller.keep_polling())

    async def stop(self):
        if self._task:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def run_for(self, seconds):
        end_ns = self._clock.mono_ns + seconds * 10**9
        while True:
            timer = await self._clock.wait_for_timer(poller.Poller.keep_polling)
            await self._clock.elapse(max(min(timer.due_ns, end_ns) - self._clock.mono_ns, 0) / 1e9)
            if timer.due_ns > end_ns:
                return

    def list_notices(self):
        return [result.reply.decode() for result in list_spooled(self.folder)]

    async def deny(self, _record):
        return False

    async def read_output(self, _command, _environment, _confinement, question):
        return codec.encode(await run_poll(codec.convert(json.loads(question), PollRequest)))


@pytest.fixture
async def follow(tmp_path, clock, blockbuster, quiet_spool):
    """A function that opens pull requests on a new mock, and starts to follow them."""
    blockbuster.deactivate()
    clock.stop(wall_ms=NOW)

    async def start(kind, count, limiter=None):
        forge = stack.enter_context(kind(tmp_path / "forge"))
        forge.limiter = limiter
        following = Following(forge, count, tmp_path, clock)
        stack.push_async_callback(following.stop)
        await following.restart()
        return following

    async with contextlib.AsyncExitStack() as stack:
        yield start


@in_ci
@pytest.mark.parametrize(
    ("kind", "limit"),
    [
        (GitHubMock, (5000, 3600)),
        (GitHubMock, None),
        (GitLabMock, None),
        (ForgejoMock, (2000, 600)),
    ],
)
async def test_twenty_changes_at_once_are_told_within_two_minutes(follow, kind, limit):
    following = await follow(kind, 20, RateLimiter(*limit) if limit else None)
    await following.run_for(250)
    for change in DUE_S:
        following.waves.change_all(change)
        await following.run_for(INTERVAL_S)
    await following.run_for(20)
    assert following.waves.is_all_told
    assert following.waves.find_longest_delay_s() <= 120


@pytest.mark.parametrize(
    ("count", "busy", "limit_s"),
    [
        pytest.param(25, 15, 120, marks=in_ci),
        pytest.param(50, 38, 300, marks=in_ci),
    ],
)
async def test_a_quiet_pull_request_gets_its_turn_beside_busy_ones(follow, count, busy, limit_s):
    following = await follow(ForgejoMock, count)
    forge = following.forge
    quiet = following.waves.numbers[busy:]

    def set_checks(numbers, state):
        for number in numbers:
            forge.set_check(forge.read_branch(f"corral/{number}"), "unit", state)

    async def comment_for(seconds):
        for _ in range(seconds // 30):
            for number in range(1, busy + 1):
                forge.add_comment(number, "visitor", "Me too")
            await following.run_for(30)

    set_checks(range(1, busy + 1), "pending")
    await following.run_for(limit_s + 60)
    await comment_for(60)
    set_checks(quiet, "failure")
    await comment_for(limit_s)
    assert set(following.waves.told_ms) == {(number, ConditionKind.FAILED) for number in quiet}


@in_ci
async def test_a_rerun_is_told_though_reviews_have_used_up_the_spare_requests(follow):
    following = await follow(GitHubMock, 20)
    await following.run_for(250)
    following.waves.change_all(ConditionKind.APPROVED)
    for number in following.waves.numbers:
        following.forge.set_check(
            following.forge.read_branch(f"corral/{number}"), "unit", "failure"
        )
    await following.run_for(200)
    assert len(following.waves.told_ms) == 40


@in_ci
@pytest.mark.parametrize(
    ("kind", "quota", "window_s"),
    [
        (GitHubMock, 200, 600),
        (GitLabMock, 60, 60),
        (GitLabMock, 600, 600),
        (ForgejoMock, 300, 300),
    ],
)
async def test_polling_uses_at_most_half_of_a_stated_limit(follow, kind, quota, window_s):
    limiter = RateLimiter(quota, window_s)
    following = await follow(kind, 20, limiter)
    for _ in range(7):
        following.waves.change_all(ConditionKind.REVIEW)
        await following.restart()
        await following.run_for(INTERVAL_S)
    assert quota / 5 < max(limiter.used.values()) <= quota / 2


async def test_quiet_pull_requests_use_none_of_githubs_limit_and_no_comment_is_stored(follow):
    limiter = RateLimiter(5000, 3600)
    following = await follow(GitHubMock, 4, limiter)
    following.forge.get_pull(1).body = "Rename the description"
    following.forge.add_review(1, "lead", "commented", "Rename the cart")
    await following.run_for(180)
    used = limiter.used.total()
    requests = len(following.forge.requests)
    await following.restart()
    await following.run_for(120)
    assert len(following.forge.requests) > requests
    assert limiter.used.total() == used

    [record] = [one for one in following.poller.list_records() if one.number == 1]
    assert (
        (await following.poller.refresh(record)).snapshot.reviews == record.snapshot.reviews != []
    )
    stored = b"".join(path.read_bytes() for path in following.folder.glob("responses.cache/*"))
    assert b"COMMENTED" in stored
    assert b"Rename" not in stored


@in_ci
async def test_damaged_and_unused_responses_are_replaced_or_deleted(follow):
    following = await follow(GitHubMock, 1)
    await following.run_for(0)
    cache = following.folder / "responses.cache"
    for path in cache.iterdir():
        path.write_text('{"body": {"numb')
    (cache / "unused").touch()
    os.utime(cache / "unused", (0, 0))
    following.waves.change_all(ConditionKind.FAILED)
    await following.run_for(30)
    assert following.waves.is_all_told
    assert not (cache / "unused").exists()


@in_ci
async def test_a_review_on_a_new_page_is_seen_though_the_full_page_has_not_changed(follow):
    following = await follow(GitHubMock, 1)
    for _ in range(100):
        following.forge.add_review(1, "visitor", "commented", "Me too")
    await following.run_for(60)
    following.waves.change_all(ConditionKind.APPROVED)
    following.forge.get_pull(1).updated = "2026-01-01T00:01:01Z"
    await following.run_for(30)
    assert following.waves.is_all_told


@pytest.mark.parametrize("status", sample_cases([200, 404, 429, 503], every=2))
async def test_retry_after_holds_whatever_the_status_and_across_a_restart(follow, status):
    following = await follow(GitHubMock, 1)
    forge = following.forge
    forge.intercept = lambda request: Response(
        status, forge.respond(request).body, {"Retry-After": "7200"}
    )
    await following.run_for(0)
    forge.intercept = lambda _: None
    await following.restart()
    await following.run_for(7199)
    assert len(forge.requests) == 1
    await following.run_for(2)
    assert len(forge.requests) > 1


@in_ci
@pytest.mark.parametrize("count", [1, 5])
async def test_gitlabs_verdict_within_a_minute_of_a_comment_is_told(follow, count):
    following = await follow(GitLabMock, count)
    await following.run_for(175)
    following.forge.add_comment(1, "lead", "Looking")
    await following.run_for(55)
    following.forge.is_throttled = True
    following.forge.unassigned = ("lead",)
    following.forge.add_review(1, "lead", "changes requested")
    await following.run_for(90)
    [notice] = following.list_notices()
    assert "`lead` has requested changes." in notice


@pytest.mark.parametrize(
    ("kind", "path_end", "lack"),
    [
        (GitHubMock, "/reviews", "Pull requests"),
        pytest.param(GitLabMock, "/approvals", "the scope api", marks=in_ci),
        pytest.param(GitLabMock, "/discussions", "the scope api", marks=in_ci),
        pytest.param(ForgejoMock, "/reviews", "write:repository", marks=in_ci),
    ],
)
async def test_a_failure_starts_no_turn_if_reviews_cannot_be_read(follow, kind, path_end, lack):
    following = await follow(kind, 1)
    forge = following.forge
    forge.intercept = lambda request: forge.forbidden if request.path.endswith(path_end) else None
    await following.run_for(0)
    following.waves.change_all(ConditionKind.FAILED)
    await following.run_for(30)
    [notice] = following.list_notices()
    assert "No turn starts, because its reviews could not be read" in notice
    assert "SHOP_TOKEN lacks a scope or permission" in notice
    assert lack in notice
    assert "it is approved" not in notice


@in_ci
async def test_a_review_is_told_though_plain_comments_cannot_be_read(follow):
    following = await follow(ForgejoMock, 1)
    forge = following.forge
    forge.intercept = lambda request: forge.forbidden if "/issues/" in request.path else None
    await following.run_for(10)
    following.waves.change_all(ConditionKind.APPROVED)
    await following.run_for(30)
    assert following.waves.is_all_told
