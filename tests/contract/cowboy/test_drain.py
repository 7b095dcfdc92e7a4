"""A planned restart, with a real Redis, daemon, runner and ACP agent."""

import asyncio
import shlex
import sys

import pytest

from corral.cowboy import planned_restart
from corral.local.stack.cowboy import DAEMON, RUNNER
from tests.contract.agents import AgentChannel, house_with, scripted
from tests.contract.kit import AGENT


@pytest.fixture
async def house(tmp_path):
    async with house_with(scripted(tmp_path), progress=True, turns_concurrent_max=4) as house:
        await house.start()
        yield house


async def start_turn(house, text):
    chat = AgentChannel(house)
    entry = await chat.send(text)
    await chat.entries(entry, "progress")
    return chat, entry


async def start_drain(house):
    drain = asyncio.create_task(house.cowboy("drain", AGENT))
    await house.until_status("a2a", restart_pending=True)
    return drain


async def test_turns_finish_messages_queue_and_answers_and_cancellations_pass(house, tmp_path):
    worker, working = await start_turn(house, "wait gate")
    quitter, endless = await start_turn(house, "wait forever")
    asker = AgentChannel(house)
    question = await asker.say("run lint")
    behind = await asker.send("behind")
    drain = await start_drain(house)
    queued = await quitter.send("queued")
    assert (await asker.answer(question, "yes")).content == b"ran lint"
    assert (await quitter.say(None, kind="cancel", cancels=endless)).outcome == "cancel_applied"
    assert "A restart is pending" in (await house.cowboy("status", AGENT)).out
    assert not drain.done()

    (tmp_path / "gate").touch()
    assert (await drain).err == f"cowboy: waiting up to 5 minutes for the turns of {AGENT} …\n"
    assert (await house.counters("a2a"))["starts"] == 4
    await house.stop(RUNNER)
    await house.start(RUNNER)
    await house.until_status("a2a", restart_pending=False)
    assert (await worker.reply(working)).outcome == "completed"
    assert (await asker.reply(behind)).content == b"echo: behind"
    assert (await quitter.reply(queued)).content == b"echo: queued"


async def test_neither_a_question_nor_a_message_behind_it_holds_the_restart(house):
    chat = AgentChannel(house)
    question = await chat.say("run deploy")
    behind = await chat.send("behind")
    assert "interrupts" not in (await house.cowboy("drain", AGENT)).err
    await house.stop()
    await house.start()
    await chat.entries(question.in_reply_to, "progress")  # the producer is told unasked
    assert (await chat.reply(behind)).content == b"echo: behind"
    notice = await chat.answer(question, "yes")
    assert notice.outcome == "approval_expired"
    assert b"restarted" in notice.content


async def test_a_killed_daemon_continues_the_drain(house, tmp_path):
    chat, entry = await start_turn(house, "wait gate")
    drain = await start_drain(house)
    await house.slay(DAEMON)
    await house.start(DAEMON)
    assert not drain.done()
    (tmp_path / "gate").touch()
    await drain
    assert (await chat.reply(entry)).outcome == "completed"

    await house.slay(DAEMON)  # now nobody renews the lease
    await chat.send("queued")
    await house.start(DAEMON)
    await house.until_status("a2a", healthy=True, open=1, restart_pending=True)
    assert (await house.counters("a2a"))["starts"] == 1


async def test_a_drain_that_nobody_renews_expires(house):
    chat = AgentChannel(house)
    await chat.say("first")
    assert (await house.ask("drain", lease_s=1))["running"] == 0
    assert (await chat.say("second")).content == b"echo: second"
    for lease_s in (None, "1", 0, 301, float("nan")):
        assert (await house.ask("drain", lease_s=lease_s))["error"]["code"] == "usage"


async def test_two_conversations_that_ask_wait_neither_for_themselves_nor_each_other(tmp_path):
    async with house_with({"kind": "exec", "command": ["sh"]}, turns_concurrent_max=2) as house:
        await house.start()
        variables = map("=".join, house.topology.environment(AGENT, redis=False).items())
        cowboy = shlex.join(["env", "-i", *variables, sys.executable, "-m", "corral.cowboy.main"])
        meet = f"cd {tmp_path}; touch $$; until [ $(ls | wc -l) = 2 ]; do sleep 0.05; done"
        chats = AgentChannel(house), AgentChannel(house)
        script = f"{meet}; {cowboy} drain {AGENT} && printf drained"
        replies = await asyncio.gather(*(chat.say(script) for chat in chats))
        assert [reply.content for reply in replies] == [b"drained"] * 2


async def test_the_wait_ends_and_names_what_it_gives_up(house, monkeypatch):
    await start_turn(house, "wait forever")
    monkeypatch.setattr(planned_restart, "WAIT_MAX_S", 0)
    (house.base / "stale").touch()
    sockets = {name: house.base / name for name in ("stopped", "stale")}
    sockets[AGENT], lines = house.topology.control_socket(AGENT), []
    await asyncio.to_thread(planned_restart.drain_agents, sockets, lines.append)
    assert lines[1:] == [
        f"cannot wait for stale: no daemon listens at {sockets['stale']}",
        f"the restart interrupts 1 of {AGENT}'s turns",
    ]
