"""SIGKILL around ACP sessions and approvals: one reply per entry, and no tool runs twice."""

import re

import pytest

from corral.local.servers.wait import until_true
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER
from corral.runner.crashpoints import HOSTS_GRANTED
from corral.runner.homes.registry import CARRIED
from corral.runner.network.plan import NetworkPlan
from corral.runner.sandbox.confinement import HomesPlan
from tests.contract.agents import (
    AgentChannel,
    confine_runner,
    house_with,
    lines,
    replace_runner,
    scripted,
)
from tests.harness.agents.lab import write
from tests.harness.armed import alive
from tests.harness.inbound.boundaries import ACP
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.test_isolation import request_hosts


def in_turn(points):
    """Arm one point for each successive start of a process."""
    return {start: (f"{point}:1=self",) for start, point in enumerate(points)}


async def assert_one_reply_each(house):
    await house.until_quiet("a2a")
    assert {len(replies) for replies in (await house.by_entry("a2a")).values()} == {1}


async def test_the_runner_dies_at_every_point(tmp_path):
    async with house_with(scripted(tmp_path), {RUNNER: in_turn(ACP)}) as house:
        await house.start()
        chat = AgentChannel(house)
        for prompt in ("id not stored", "id stored", "run unasked"):
            assert (await chat.say(prompt)).outcome == "interrupted"
        stale = await chat.say("run undelivered")
        assert (await chat.answer(stale, "yes")).outcome == "interrupted"
        notice = await chat.answer(await chat.say("run untold"), "yes")
        assert re.search(rb"\n\nStarted, result unknown: `.*untold`", notice.content)
        question = await chat.say("run approved")
        assert (await chat.answer(stale, "yes")).outcome == "approval_expired"
        assert lines(tmp_path / "ran") == []
        assert (await chat.answer(question, "yes")).outcome == "interrupted"
        history = await chat.say("history")
        assert history.content == b"run unasked | run undelivered | run untold | run approved"
        assert (await chat.say("!model large")).outcome == "interrupted"
        assert (await chat.say("config")).content == b"large default"
        assert lines(tmp_path / "ran") == ["approved"]
        assert len(list(tmp_path.glob("session-*"))) == 2  # the first was never stored or used
        assert not any(alive(int(pid)) for pid in lines(tmp_path / "pids")[:-1])
        assert sorted(house.kills()) == sorted(ACP)
        await assert_one_reply_each(house)


@pytest.mark.parametrize(
    ("prompt", "answer", "outcome"), [("run once", "yes", "Once"), ("choose", "2", "production")]
)
async def test_question_and_answer_survive_the_daemon_and_redis(tmp_path, prompt, answer, outcome):
    steps = (
        "received.committed", "started.committed", "go.sent",
        "replying.committed", "outbox.added",
    )  # fmt: skip
    points = [f"cowboy.{step}" for step in steps] * 2  # for the question, then for the answer
    async with house_with(scripted(tmp_path), {DAEMON: in_turn(points)}) as house:
        await house.start()
        chat = AgentChannel(house)
        question = await chat.say(prompt)
        await house.slay(REDIS)
        await house.close()
        await house.start(REDIS)
        assert (await chat.answer(question, answer)).outcome == "completed"
        await assert_one_reply_each(house)
        assert sorted(house.kills()) == sorted(points)
        assert lines(tmp_path / "outcomes") == [outcome]


@pytest.mark.parametrize(("policy", "outcome"), [("notify", "interrupted"), ("hold", "held")])
async def test_an_automatic_approval_is_listed_and_then_erased(tmp_path, policy, outcome):
    arms = {
        RUNNER: in_turn(["runner.acp.approved"]),
        DAEMON: in_turn(["cowboy.replying.committed"]),
    }
    runner = scripted(tmp_path) | {"permissions": "allow"}
    async with house_with(runner, arms, on_interrupt=policy) as house:
        await house.start()
        notice = await AgentChannel(house).say("run deploy")
        assert (notice.outcome, len(house.kills())) == (outcome, 2)
        assert re.search(rb"\n\nStarted, result unknown: `.*deploy`", notice.content)
        assert lines(tmp_path / "ran") == []
        (lists,) = house.topology.state_dir.glob("*/channels/work-*/a2a")
        await until_true(lambda: not any(lists.iterdir()), 20, "the list's erasure")


async def test_resume_repeats_a_prompt_but_never_an_approval(tmp_path):
    arms = {RUNNER: in_turn(["runner.acp.asked", "runner.acp.prompt.ended"])}
    async with house_with(scripted(tmp_path), arms, on_interrupt="resume") as house:
        await house.start()
        chat = AgentChannel(house)
        assert (await chat.answer(await chat.say("run once"), "yes")).outcome == "interrupted"
        assert len(house.kills()) == 2
        assert lines(tmp_path / "ran") == ["once"]
        await assert_one_reply_each(house)


async def test_a_form_that_dies_with_the_runner_submits_nothing(tmp_path):
    async with house_with(
        scripted(tmp_path), {RUNNER: {0: ("runner.acp.decided:2=self",)}}
    ) as house:
        await house.start()
        chat = AgentChannel(house)
        stale = await chat.answer(await chat.say("form"), "staging")
        assert (await chat.answer(stale, "eu")).outcome == "interrupted"
        question = await chat.say("form")
        assert (await chat.answer(stale, "2")).outcome == "approval_expired"
        for answer in ("production", "us", "skip"):
            question = await chat.answer(question, answer)
        (form,) = lines(tmp_path / "forms")
        assert '{"env": "production", "regions": ["us"]}' in form
        await assert_one_reply_each(house)


async def test_a_yes_to_a_host_survives_the_runner(tmp_path):
    runner = {"kind": "acp", "command": STUB}
    async with house_with(runner, {RUNNER: in_turn([HOSTS_GRANTED])}) as house:
        home = tmp_path / "home"
        home.mkdir()
        confine_runner(house, home, network=NetworkPlan(records=home))
        await house.start()
        chat = AgentChannel(house)
        request = request_hosts("docs.example.org")
        assert (await chat.answer(await chat.say(request), "yes")).outcome == "interrupted"
        assert b"Allowed: `docs.example.org`" in (await chat.say(request)).content
        assert (await AgentChannel(house).say(request)).outcome == "input_required"
        assert house.kills() == [HOSTS_GRANTED]


async def test_a_session_survives_a_kill_on_its_way_to_a_new_home(tmp_path):
    earlier = tmp_path / "earlier"
    for name in (
        "earlier/file",
        "owner/file",
        "all/common/.ssh/key",
        "all/common/.config/git/config",
    ):
        write(tmp_path / name, "")
    runner = {"kind": "acp", "command": [*STUB, "claude-agent-acp"]}
    before = runner | {"environment": {"HOME": str(earlier)}}
    async with house_with(before, {RUNNER: in_turn([CARRIED] * 2)}) as house:
        await house.start()
        chat = AgentChannel(house)
        await chat.say("apricot")
        homes = HomesPlan(folder=tmp_path / "all", earlier=(earlier,))
        confine_runner(house, tmp_path / "owner", homes=homes)
        await replace_runner(house, runner)
        assert b"apricot" in (await chat.say("show history")).content
        assert house.kills() == [CARRIED]
        await assert_one_reply_each(house)
