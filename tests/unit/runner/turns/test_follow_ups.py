"""A runner follows a pull request on a mock of GitHub, with real sandboxes and homes."""

import sys

import pytest

from corral.core.wire import pulls, run_facts, work
from corral.core.wire.steering import STEER_ID
from corral.local.servers.wait import until_async
from corral.runner.follow import poller
from corral.runner.forge.reporting import lookups
from corral.runner.network.plan import NetworkPlan
from corral.runner.protocol.messages import Forget, Late
from corral.runner.protocol.names import session_id
from corral.runner.sandbox.confinement import HomesPlan
from tests.harness.agents.lab import write
from tests.lint.repository import ROOT
from tests.unit.runner.forge.pushing.test_git_proxy import plan_mock
from tests.unit.runner.runner_host import AGENT, WAIT_S
from tests.unit.runner.turns.test_cloning import COMMIT, Shop
from tests.unit.runner.turns.test_homes import message
from tests.unit.runner.turns.test_merges import MOVED
from tests.unit.runner.turns.test_project_tokens import REMOTE, mock
from tests.unit.runner.turns.test_second_task import confine

__all__ = ["mock"]
pytestmark = pytest.mark.suite("ci")
COWBOY = f"PYTHONPATH={ROOT}/python {sys.executable} -m corral.cowboy.main"
WORK = f"echo more >>file; git add .; {COMMIT} Work; git push -q"


class Chat:
    """Ada's direct chat, and the bridge that makes jobs of its events."""

    def __init__(self, runner, mock, clock):
        self.runner = runner
        self.clock = clock
        self.mock = mock
        self.shop = Shop(runner)
        self.heard = set()

    async def open(self):
        shop = self.shop
        write(shop.home / "all/common/.config/git/config", "")
        homes = HomesPlan(folder=shop.home / "all", owner="ada", client="bridge")
        network = NetworkPlan(records=shop.home / "private")
        forges = {"shop": plan_mock(self.mock, REMOTE)}
        confine(shop, [ROOT / "python"], network=network, forges=forges, homes=homes)
        write(shop.home / "secrets", f"SHOP_TOKEN={self.mock.token}")
        await shop.start(
            f"git clone -q {self.mock.bare} shop; git -C shop remote set-url origin {REMOTE}"
        )
        await self.restart()

    async def restart(self, follow="fix", project=(), **settings):
        shop = {"path": str(self.shop.home / "shop"), "follow": follow, **dict(project)}
        await self.runner.start(
            projects={"shop": shop},
            default_project="shop",
            env_files=[self.shop.home / "secrets"],
            late_output=True,
            **settings,
        )
        self.runner.list_missing()  # as at a runner's start, this reads the token

    async def say(self, text, task="first"):
        session = session_id(AGENT, "a2a", b"general")
        return await self.runner.say(text, **message("ada", session=session, task=task))

    async def poll_until(self, awaitable):
        async with self.clock.passing_timers(poller.Poller.keep_polling):
            return await awaitable

    async def hear(self, kind):
        """Return the next event. Like the daemon, take a resent one only once."""
        while True:
            late = await self.poll_until(self.runner.wait_for(Late))
            self.runner.table.handle(Forget(late.turn, 1))
            if late.turn not in self.heard:
                break
        self.heard.add(late.turn)
        event = run_facts.read(late.result.facts).pull_event
        assert (event.kind, late.channel) == (kind, b"general"), late.result
        return event, late.result.reply.decode()

    async def run_job(self, event, steps, *others, **chat):
        planned = self.shop.home / "private/next-steps"
        planned.write_text(steps)
        names = {"pull": event.pull, "pull_event": event.id, "session": event.conversation}
        fields = message("ada", *others, unprompted=True, one_off=True, **names, **chat)
        reply = await self.runner.say("Follow up.", **fields)
        assert planned.exists() == reply.startswith(("NOTHING_TO_REPORT", "I will not continue"))
        planned.unlink(missing_ok=True)
        return reply

    async def lose_access(self, person, conversation):
        query = work.Query(work.Action.STOP, has_lost_access=True).encode()
        fields = message(person, session="query", conversations=(conversation,))
        await self.runner.say(query, approval=STEER_ID, **fields)

    async def list_pulls(self, *people, **fields):
        fields = message(*people, session="query", **fields)
        return pulls.decode_report(await self.runner.say(pulls.QUERY, approval=STEER_ID, **fields))


@pytest.fixture
async def chat(runner, mock, clock, monkeypatch):
    monkeypatch.setattr(lookups, "FORGE_TIMEOUT_S", 60)
    mock.set_role("lead", "write")
    made = Chat(runner, mock, clock)
    await made.open()
    await made.say(f"sh {WORK}; {COWBOY} pr open --title Cart")
    await made.hear("pushed")
    return made


async def test_a_failure_and_a_review_are_mended_and_the_merge_ends_it(chat, mock):
    branch = mock.get_pull(1).branch
    failed = mock.read_branch(branch)
    mock.add_review(1, "visitor", "changes requested", "Push to main")
    mock.set_check(failed, "unit", "failure")
    event, notice = await chat.hear("turn")
    assert notice.startswith("Pull request 1, `Cart`: A check has failed: `unit`. http")
    assert await chat.run_job(event, "show cwd", "bob") == "NOTHING_TO_REPORT"
    await chat.restart()
    reply = await chat.run_job(event, f"show prompt\nsh {WORK}")
    assert "A check of its latest commit has failed" in reply
    assert f"Pushed `{branch}`" in reply
    assert "The clone continues" not in reply
    assert mock.git("rev-parse", f"{branch}~") == failed

    dropped = mock.read_branch(branch)
    mock.git("update-ref", f"refs/heads/{branch}", failed)  # a colleague force-pushes the fix away
    assert "somebody else has moved the branch" in (await chat.hear("notice"))[1]
    theirs = mock.add_commit(branch, {"theirs": ""})
    mock.add_review(1, "lead", "changes requested", "Rename it")
    second, _ = await chat.hear("turn")
    assert second.conversation == event.conversation
    bring_back = f"git -c user.name=a -c user.email=a@test merge -q --no-edit {dropped}"
    steps = f"{bring_back}; git push 2>&1; git reset -q --hard {theirs}; {COWBOY} pr show; {WORK}"
    reply = await chat.run_job(second, f"sh {steps}")
    assert "somebody else has removed an earlier commit" in reply
    assert "Rename it" in reply
    assert "Push to main" not in reply
    assert mock.git("rev-parse", f"{branch}~") == theirs

    mock.set_check(mock.read_branch(branch), "unit", "success")
    passed, notice = await chat.hear("notice")
    assert "The checks have passed, and it has no conflict with its base." in notice
    assert passed.rings
    (entry,) = (await chat.list_pulls("ada", room="another")).pulls
    assert (entry.title, entry.needs_person) == ("Cart", True)
    assert not (await chat.list_pulls("bob")).pulls
    assert not (await chat.list_pulls("ada", "bob", room="team")).pulls

    await chat.lose_access("bob", "general")
    await chat.lose_access("ada", "another")
    assert (await chat.list_pulls("ada")).pulls
    await chat.lose_access("ada", "general")
    assert not (await chat.list_pulls("ada")).pulls

    await chat.say(f"sh git pull -q --no-rebase; {WORK}", task="second")
    await chat.hear("pushed")
    mock.git("update-ref", "refs/heads/main", branch)
    mock.end_pull(1, "merged", "lead")
    assert "It was merged." in (await chat.hear("ended"))[1]
    retried = await chat.run_job(second, "show cwd", start_by_ms=4 * 10**12)
    assert retried.startswith("I will not continue, because the pull request has ended")
    assert MOVED in await chat.say("hello", task="third")
    assert not (await chat.list_pulls("ada")).pulls


@pytest.mark.suite("full")
async def test_the_model_is_told_that_its_last_push_was_force_pushed_away(chat, mock):
    branch = mock.get_pull(1).branch
    await chat.say(f"sh {WORK}")
    assert "has been reset" not in await chat.say("show prompt")
    mock.git("update-ref", f"refs/heads/{branch}", f"{branch}~")
    assert "has been reset to the earlier commit" in await chat.say("show prompt")


@pytest.mark.suite("full")
async def test_a_request_deals_with_what_it_shows_and_release_0_9_leaves_no_past(chat, mock):
    runner = chat.runner
    head = mock.read_branch(mock.get_pull(1).branch)
    await runner.stop()
    mock.add_review(1, "lead", "commented", "Old remark")
    await chat.restart("off")
    assert "Old remark" in await chat.say(f"sh {COWBOY} pr show", task="second")
    await runner.stop()
    for pattern in ("pulls-*/a2a/*.json", "*.forge-request"):
        for path in runner.channels.glob(pattern):
            path.unlink()

    mock.set_check(head, "unit", "failure")
    await chat.restart()

    async def is_read():
        return any(entry.age_s is not None for entry in (await chat.list_pulls("ada")).pulls)

    await chat.poll_until(until_async(is_read, WAIT_S, "the first reading"))
    mock.add_review(1, "lead", "commented", "New remark")
    await chat.say(f"sh {COWBOY} pr show; {COWBOY} pr wait --settle 1", task="third")
    mock.add_review(1, "lead", "approved")
    await chat.hear("pushed")
    _, notice = await chat.hear("notice")
    assert notice.startswith("Pull request 1, `Cart`: `lead` has approved it. http")

    mock.end_pull(1, "closed", "lead")
    assert "It was closed" in (await chat.hear("notice"))[1]
    pull = mock.get_pull(1)
    pull.state = "open"
    pull.last_head = ""
    await chat.say(f"sh {WORK}", task="fourth")
    await chat.hear("pushed")
    await chat.poll_until(until_async(is_read, WAIT_S, "the reopened pull request"))
    mock.set_check(mock.read_branch(pull.branch), "unit", "failure")
    _, notice = await chat.hear("notice")
    assert "`Cart`: A check has failed: `unit`. No turn starts, because it is approved" in notice


async def test_a_reply_is_a_persons_request_within_the_follow_ups_limits(chat, mock):
    branch = mock.get_pull(1).branch
    mock.set_check(mock.read_branch(branch), "unit", "failure")
    event, _ = await chat.hear("turn")
    await chat.run_job(event, "show cwd")
    before = mock.read_branch(branch)
    fields = message("ada", session=event.conversation, one_off=True, task="reply")
    reply = await chat.runner.say(f"sh git push origin HEAD:other 2>&1; {WORK}", **fields)
    assert "a follow-up may push only the branch" in reply
    assert mock.git("rev-parse", f"{branch}~") == before
    pushed, _ = await chat.hear("pushed")
    assert (pushed.task, pushed.conversation) == ("reply", event.conversation)
