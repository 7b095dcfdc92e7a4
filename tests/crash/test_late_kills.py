"""SIGKILL around late output: the channel gets the report once, or a notice in its place."""

import asyncio

import pytest

from corral.cowboy.cli.reply import request_with_retry
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER
from tests.contract.agents import PATIENCE_S, AgentChannel, house_with, lines, scripted
from tests.contract.kit import AGENT
from tests.crash.test_acp_kills import in_turn
from tests.harness.armed import alive
from tests.harness.inbound.boundaries import LATE


async def settled(chat):
    """The channel's late entries, once the runner's spool and the daemon are empty."""
    house = chat.house
    spool = house.topology.state_dir / AGENT / "channels" / f"late-{AGENT}" / "a2a"
    assert spool.is_dir()
    await house.until(lambda: not list(spool.glob("*.json")), "an empty spool", PATIENCE_S)
    await house.until_quiet("a2a")
    return [
        entry.content if entry.outcome == "completed" else entry.outcome
        for entry in await chat.late()
    ]


@pytest.mark.suite("ci")
async def test_a_report_survives_every_point_once(tmp_path):
    of_runner = ["runner.late.stored", "runner.late.sent", "runner.late.forgotten"]
    of_daemon = ["cowboy.late.received", "cowboy.late.committed", "cowboy.post.received"]
    arms = {RUNNER: in_turn(of_runner), DAEMON: in_turn(of_daemon)}
    async with house_with(scripted(tmp_path), arms, late_output=True) as house:
        await house.start()
        chat = AgentChannel(house)
        reply = await chat.say("later gate marked built")
        (tmp_path / "gate").touch()
        await house.until(lambda: "runner.late.forgotten" in house.kills(), "the kills", PATIENCE_S)
        socket = house.topology.runtime_dir / AGENT / "reply.sock"
        post = {"op": "post", "turn_id": reply.turn_id, "key": "k", "body": "cG9zdGVk"}
        for _ in range(2):
            await asyncio.to_thread(request_with_retry, socket, post, float("inf"))
        assert await settled(chat) == [b"echo: built", b"posted"]
        assert {*house.kills(), "runner.late.reserved"} == set(LATE)


@pytest.mark.parametrize("how", ["runner.late.reserved", "kill", "stop"])
async def test_a_command_that_ends_with_the_runner_gets_one_notice(tmp_path, how):
    arms = {RUNNER: in_turn([how])} if "." in how else None
    async with house_with(scripted(tmp_path), arms, late_output=True) as house:
        await house.start()
        chat = AgentChannel(house)
        await chat.say("later gate marked built")
        if not arms:
            await (house.slay if how == "kill" else house.stop)(RUNNER)
            await house.start(RUNNER)
        assert await settled(chat) == ["background_stopped"]
        assert not alive(int(*lines(tmp_path / "commands")))


async def test_a_report_waits_for_the_daemon_and_follows_its_reply(tmp_path):
    arms = {DAEMON: in_turn(["cowboy.result.received"])}
    async with house_with(scripted(tmp_path), arms, late_output=True) as house:
        await house.start()
        house.supervisor.let_end(DAEMON)
        chat = AgentChannel(house)
        await chat.send("later gate marked run deploy")
        await house.supervisor.ended(DAEMON, PATIENCE_S)
        (tmp_path / "gate").touch()
        await house.until(lambda: "late_output" in house.log(RUNNER), "the question")
        await house.slay(REDIS)
        await house.close()
        await house.start(REDIS)
        await house.start(DAEMON)
        (question,) = await chat.late(1)
        assert (await house.outbox("a2a"))[0].content == b"I will report."
        await chat.answer(question, "yes")
        await chat.late(2)  # the spool is also empty before the agent has written its report
        assert await settled(chat) == ["input_required", b"ran deploy"]


async def test_a_reader_that_has_not_opted_in_sees_nothing_new(tmp_path):
    async with house_with(scripted(tmp_path)) as house:
        await house.start()
        chat = AgentChannel(house)
        await chat.say("later gate marked run deploy")
        (tmp_path / "gate").touch()
        await house.until(lambda: lines(tmp_path / "denied"), "the denial")
        await chat.say("hello")
        assert [entry.slot for entry in await house.outbox("a2a")] == ["reply", "reply"]
