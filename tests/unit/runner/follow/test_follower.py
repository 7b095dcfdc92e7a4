"""A follower on a mock of GitHub, whose polls run in this process on a stopped clock."""

import asyncio
import json
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from corral.core import codec
from corral.core.clock import wall_ms
from corral.runner.follow import (
    follower,
    poll_failures,
    poll_main,
    poller,
    request_budget,
)
from corral.runner.follow.poll_messages import PollRequest
from corral.runner.follow.records import Address
from corral.runner.forge import conversations
from corral.runner.forge.api import client
from corral.runner.forge.facts import Pull
from corral.runner.forge.records import home_branches, journal, sightings
from corral.runner.forge.records.journal import Entry, Step
from corral.runner.forge.setup.tokens import build_routes
from corral.runner.forge.statuses.status import Status
from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.storage.spool import Spool
from tests.harness.forge.mocks import GitHubMock, Response
from tests.unit.runner.follow.test_event_rules import list_spooled
from tests.unit.runner.follow.test_records import PULL, STATUS
from tests.unit.runner.forge.pushing.test_git_proxy import plan_mock

pytestmark = pytest.mark.suite("ci")
DAY_S = 86_400
ADDRESS = Address("shared", channel="chat", sender="ada", task="first", is_from_person=True)
LOGIN_PAGE = Response(200, b"<html>Sign in</html>", {"Content-Type": "text/html"})


class Following:
    """One chat's conversation, which pushes as its proxy would, and the events that it gets."""

    def __init__(self, folder, forge, clock):
        self.folder = folder
        self.forge = forge
        self.clock = clock
        self.route = build_routes({"shop": plan_mock(forge)}, {"SHOP_TOKEN": forge.token})["shop"]
        self.settings = {"follow": "fix"}
        self.homes = None
        self.heard = 0
        self.channel = Channel(folder, "conversation")
        self.channel.create()
        self.channel.write_record(records.PROJECT, {"name": "shop"}, flush=False)
        self.journal = self.channel.locate_record(records.FORGE_JOURNAL)
        self.restart()
        self.follower._tracker._store_progress(self.channel, ADDRESS, 0)

    def restart(self):
        projects = {"shop": self.settings}
        plan = SimpleNamespace(projects=projects, forges={"shop": self.route}, late_output=True)
        spool = Spool("scout", "a2a", self.folder)
        self.follower = follower.Follower(("scout", "a2a"), plan, self.folder, self, spool, list)
        self.follower._store.resume()

    async def read_output(self, _command, _environment, _confinement, question):
        return codec.encode(
            await poll_main.run_poll(codec.convert(json.loads(question), PollRequest))
        )

    def push(self, branch, name):
        commit = self.forge.add_commit(branch, {name: name})
        home = conversations.locate_homes("scout", self.folder) / "shared"
        home_branches.share_entries(home, [Entry(Step.PUSHING, branch, commit)])
        journal.record_result(self.journal, Entry(Step.PUSHED, branch, commit))
        self.reply()
        return commit

    async def open(self, count=1):
        """Open pull requests, and return their commits."""
        commits = []
        for index in range(1, count + 1):
            commits.append(self.push(f"corral/{index}", f"first{index}"))
            url = f"https://git.test/{self.forge.add_pull(f'corral/{index}')}"
            journal.record_result(self.journal, Entry(Step.OPENED, f"corral/{index}", url=url))
        self.reply()
        assert await self.poll(2) == ["pushed"] * count
        return commits

    def reply(self, statuses=None):
        result = RunResult(RunOutcome.COMPLETED, b"Done", "", went=True)
        self.follower.end_message(self.channel, result, [], statuses or {})

    async def poll(self, count=1):
        """Poll once a minute, and return the new events."""
        for _ in range(count):
            self.clock.advance(60)
            await self.follower._pollers["shop"]._poll()
        return self.hear()

    async def wait_days(self, days):
        for _ in range(days):
            self.clock.advance(DAY_S)
            upkeep = asyncio.create_task(self.follower._keep_records_current())
            await asyncio.sleep(0)
            upkeep.cancel()

    def hear(self):
        results = list_spooled(self.folder)[self.heard :]
        self.heard += len(results)
        events = [(one.facts["pull_event"]["kind"], one.reply.decode()) for one in results]
        return [kind if kind == "pushed" else f"{kind} {text}" for kind, text in events]

    async def list_pulls(self):
        return {one.number: one.status for one in await self.follower.list_pulls("shared", "")}

    def list_codes(self):
        return [finding.code for finding in self.follower.list_faults()]

    def reopen(self, number):
        self.forge.end_pull(number, "open")
        self.forge.get_pull(number).last_head = ""


@pytest.fixture
def following(tmp_path, clock, blockbuster, monkeypatch):
    blockbuster.deactivate()
    monkeypatch.setattr(Spool, "_send_oldest", lambda _: None)
    clock.stop()
    clock.skip_waits(request_budget)
    (tmp_path / "forge").mkdir()
    with GitHubMock(tmp_path / "forge") as forge:
        yield Following(tmp_path, forge, clock)


@pytest.mark.parametrize(
    ("path", "fault", "reason"),
    [
        ("/issues/1/comments", Response(200, [{"body": "x" * 2**20}]), "larger than 1 MiB"),
        ("/issues/1/comments", Response(422), "HTTP 422"),
        ("/pulls/1", Response(422), "HTTP 422"),
        ("/pulls/1", Response(302, b"", {"Location": "/login"}), "HTTP 302"),
        ("/pulls/1", Response(0), "no usable response"),
        ("/pulls/1", Response(200, b"[" * 200_000), "unexpected form"),
        ("/pulls/1/reviews", LOGIN_PAGE, "no usable response"),
        ("/pulls/1", Response(404), "does not exist"),
        ("/pulls/1/reviews", Response(503, {}, {"Retry-After": "5"}), "HTTP 503"),
        ("/pulls/1/reviews", None, "takes too long"),
    ],
)
async def test_one_bad_pull_request_affects_no_other_and_its_chat_is_told_once(
    following, monkeypatch, path, fault, reason
):
    def intercept(request):
        if request.path != forge.api_path + path:
            return None
        if fault is None:
            loop.call_soon_threadsafe(following.clock.advance, poll_main.RETRY_TIMEOUT_S)
            has_read = threading.Event()
            loop.call_soon_threadsafe(loop.call_soon, has_read.set)
            has_read.wait()
        return fault

    loop = asyncio.get_running_loop()
    monkeypatch.setattr(client, "RESPONSE_MAX_BYTES", 2**20)
    forge = following.forge
    commits = await following.open(3)
    forge.intercept = intercept
    forge.add_comment(1, "visitor", "Hello")
    forge.set_check(commits[2], "unit", "failure")
    [turn] = await following.poll(2)
    assert turn.startswith("turn Pull request 3")
    [notice] = await following.poll(4)
    assert notice.startswith("notice Pull request 1: Corral cannot read it")
    assert reason in notice
    listed = await following.list_pulls()
    assert [number for number in listed if "stale" in listed[number]] == [1]
    following.restart()
    assert not await following.poll(4)
    assert not following.list_codes()

    forge.intercept = lambda _: None
    forge.set_check(commits[0], "unit", "failure")
    [turn] = await following.poll(2)
    assert turn.startswith("turn Pull request 1")
    assert "stale" not in (await following.list_pulls())[1]


async def test_a_deleted_pull_request_is_dropped_a_day_after_its_notice(following):
    await following.open()
    following.forge.pulls.clear()
    [notice] = await following.poll(5)
    assert "does not exist" in notice
    assert "stale" in (await following.list_pulls())[1]
    await following.wait_days(1)
    assert not await following.poll()
    assert not following.follower._store.records


async def test_a_spoiled_list_hides_no_pull_request(following):
    await following.open(3)
    listing = f"{following.forge.api_path}/pulls"
    following.forge.intercept = lambda one: Response(200, [{}]) if one.path == listing else None
    following.forge.end_pull(2, "merged")
    [ended] = await following.poll()
    assert "It was merged." in ended


@pytest.mark.parametrize(
    ("fault", "count"),
    [
        (LOGIN_PAGE, 1),
        (LOGIN_PAGE, 3),
        (Response(302, b"", {"Location": "/in"}), 1),
        (Response(200, {}), 1),
        (Response(0), 1),
        (Response(429), 3),
        (Response(503, {}, {"Retry-After": "5"}), 1),
    ],
)
async def test_failing_polls_are_logged_at_once_and_alert_after_15_minutes(
    following, monkeypatch, fault, count
):
    monkeypatch.setattr(poll_failures, "_log", log := Mock())
    await following.open(count)
    following.forge.intercept = lambda _: fault
    await following.poll()
    assert log.warning.call_args.args == ("forge_not_polled",)
    assert (await following.list_pulls())[1].startswith("These facts are stale")
    assert not await following.poll(14)
    assert not following.list_codes()
    assert not await following.poll()
    assert following.list_codes() == ["forge_polls_failing"]
    assert log.warning.call_count == 1
    following.forge.intercept = lambda _: None
    await following.poll()
    assert not following.list_codes()
    assert "stale" not in (await following.list_pulls())[1]


async def test_a_quiet_pull_request_is_followed_and_its_chat_is_renewed(following):
    [commit] = await following.open()
    for _ in range(4):
        await following.wait_days(28)
        assert await following.poll() == ["pushed"] * 4
        following.restart()
    following.clock.advance(100 * DAY_S)  # of downtime
    following.restart()
    await following.wait_days(1)
    assert list(await following.list_pulls()) == [1]
    following.forge.set_check(commit, "unit", "failure")
    assert (await following.poll())[-1].startswith("turn")

    following.follower.end_following(b"ada", [b"chat"])
    await following.wait_days(91)
    assert not following.hear()
    assert not following.follower._store.records


@pytest.mark.parametrize(("quiet_days", "kinds"), [(13, ["turn"]), (15, [])])
async def test_one_that_release_0_10_let_go_returns_without_a_turn(following, quiet_days, kinds):
    commits = await following.open(3)
    following.clock.advance(quiet_days * DAY_S)
    for path in following.folder.glob("pulls-scout/a2a/*.json"):
        stored = json.loads(path.read_text())
        if stored["number"] == 1:
            pull = stored.pop("snapshot")["status"]["pull"]
            status = [commits[0], list(pull.values())[: len(PULL)], "none", 0, [], *STATUS[5:]]
            path.write_text(json.dumps(stored | {"view": [status, []], "read_ms": wall_ms()}))
    following.forge.set_check(commits[0], "unit", "failure")
    following.restart()
    assert 1 in await following.list_pulls()
    assert [event.split()[0] for event in await following.poll(3)] == kinds
    following.forge.set_role("lead", "write")
    following.forge.add_review(1, "lead", "changes requested", "Why?")
    [turn] = await following.poll(3)
    assert "`lead` has requested changes" in turn


@pytest.mark.parametrize("count", [1, 3])
async def test_a_pull_request_that_is_reopened_within_30_days_is_followed_again(following, count):
    commit, *_ = await following.open(count)
    following.forge.set_check(commit, "unit", "failure")
    await following.poll()  # this turn's job does not arrive in time
    following.forge.end_pull(1, "closed")
    [notice] = await following.poll()
    assert notice.startswith("notice")  # after `ended`, the bridge would forget a stop
    assert "It was closed" in notice
    assert not following.follower.is_followed("shop", "corral/1")
    assert 1 not in await following.list_pulls()
    await following.wait_days(29)
    following.restart()
    assert set(await following.poll(2)) == {"pushed"}
    following.reopen(1)
    following.clock.advance(5 * DAY_S)  # of downtime
    [turn] = await following.poll()
    assert turn.startswith("turn Pull request 1")
    assert 1 in await following.list_pulls()

    following.forge.end_pull(1, "closed")
    assert "It was closed" in (await following.poll())[0]
    following.forge.end_pull(1, "merged")
    following.clock.advance(poller.CLOSED_INTERVAL_MS / 1000)
    [ended] = await following.poll(2)
    assert ended.startswith("ended")
    assert "It was merged." in ended


@pytest.mark.parametrize(
    ("sign", "days"), [("list", 31), ("show", 31), ("open", 31), ("line", 31), ("line", 130)]
)
async def test_a_pull_request_that_is_reopened_later_returns_once_it_is_seen(following, sign, days):
    await following.open(4 if sign == "list" else 1)
    following.forge.end_pull(1, "closed")
    await following.poll(2)
    await following.wait_days(31)
    await following.poll()
    following.restart()
    await following.wait_days(days - 31)
    assert bool(following.follower._store.records) == (days == 31)
    following.reopen(1)
    if sign != "list":
        await following.poll()
        assert not await following.list_pulls()
    statuses = {}
    if sign == "show":
        sightings.record_sighting(following.channel.locate_record(records.FORGE_SIGHTINGS), 1)
    elif sign == "open":
        journal.record_result(following.journal, Entry(Step.OPENED, "corral/1", url="/1"))
    elif sign == "line":
        statuses = {"corral/1": Status("a", Pull(1, "", "open", "a"))}
    following.reply(statuses)
    await following.poll()
    assert 1 in await following.list_pulls()


@pytest.mark.parametrize("move", ["seen", "unseen", "colleague's", "restart"])
async def test_a_branch_that_somebody_moves_back_gets_a_notice_and_no_turn(following, move):
    forge = following.forge
    [failed] = await following.open()
    forge.set_check(failed, "unit", "failure")
    assert (await following.poll())[0].startswith("turn")
    if move == "colleague's":
        forge.add_commit("corral/1", {"theirs": ""})
    else:
        following.push("corral/1", "bad fix")
    if move != "unseen":
        assert not await following.poll()
    if move == "restart":
        following.restart()
    forge.git("update-ref", "refs/heads/corral/1", failed)
    [notice] = await following.poll(3)
    assert notice.startswith("notice")
    assert "No turn starts, because somebody else has moved the branch" in notice

    forge.set_check(following.push("corral/1", "asked for"), "unit", "failure")
    assert (await following.poll())[0].startswith("turn")


async def test_a_push_that_failed_leaves_the_branch_ours(following):
    [commit] = await following.open()
    home = conversations.locate_homes("scout", following.folder) / "shared"
    home_branches.share_entries(home, [Entry(Step.PUSHING, "corral/1", "f" * 40)])
    following.forge.set_check(commit, "unit", "failure")
    assert (await following.poll())[0].startswith("turn")
