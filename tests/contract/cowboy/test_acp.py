"""The ACP runner, against an agent built on the official SDK."""

import base64
import json
import os
import signal
import sys

import pytest
import pytest_asyncio

from corral.local.stack.cowboy import DAEMON, RUNNER
from corral.local.testing.acp_scripted import PIXEL_PNG
from tests.contract.agents import Chat, house_with, lines, scripted
from tests.contract.kit import PAIRS, House
from tests.harness.agents import irregular_acp_agent
from tests.harness.armed import alive

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest.fixture(scope="module")
def state(tmp_path_factory):
    return tmp_path_factory.mktemp("agent")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def house(state):
    changes = {
        "a2a": {"runner": scripted(state), "progress": True, "turns_concurrent_max": 1},
        "chat": {"runner": scripted(state, permissions="allow", processes_max=1)},
        "echo": {"runner": scripted(state, permissions="deny", idle_timeout_s=1)},
    }
    async with House(PAIRS[0], changes=changes) as started:
        await started.start()
        yield started
        await started.until_quiet("a2a")
        await started.stop()
        assert not any(alive(int(pid)) for pid in lines(state / "pids"))
        assert "runner_failed" not in started.log(RUNNER)


@pytest.fixture(scope="module")
def chat(house):
    """One channel for most tests, so that they share a warm agent."""
    return Chat(house)


def newest_agent(state):
    return int(lines(state / "pids")[-1])


@pytest.mark.quick
async def test_only_the_askers_plain_yes_to_the_shown_request_approves(chat, state):
    first = await chat.say("run build deploy")
    assert b'Run build\n{\n  "command": "build"\n}' in first.content
    assert b"Only the person" in (await chat.answer(first, "yes", sender="bob")).content
    assert b"not a plain yes" in (await chat.answer(first, "yes, but later")).content
    assert b"by replying" in (await chat.say("yes")).content
    assert "build" not in lines(state / "ran")
    second = await chat.answer(first, "Yes!")
    assert b"Run deploy" in second.content
    assert (await chat.answer(first, "yes")).outcome == "approval_expired"
    assert (await chat.answer(second, "no")).content == b"ran build\n\ndenied deploy"
    assert lines(state / "ran").count("build") == 1
    assert "deploy" not in lines(state / "ran")


async def test_thirty_simultaneous_requests_are_asked_one_by_one(chat, state):
    names = [f"step{n}" for n in range(30)]
    reply = await chat.say("all " + " ".join(names))
    for number, name in enumerate(names):
        assert f"Run {name}\n".encode() in reply.content
        reply = await chat.answer(reply, "no" if number % 2 else "yes")
    assert reply.outcome == "completed"
    assert [name for name in lines(state / "ran") if name in names] == names[::2]


async def test_an_answer_overtakes_messages_that_wait_for_it(chat):
    asked = await chat.send("run lint")
    waiting = [await chat.send("one"), await chat.send("yes", sender="bob")]
    assert (await chat.answer(await chat.reply(asked), "yes")).content == b"ran lint"
    assert [(await chat.reply(one)).content for one in waiting] == [b"echo: one", b"echo: yes"]


async def test_a_message_behind_a_question_does_not_hold_up_other_channels(tmp_path):
    async with house_with(scripted(tmp_path), turns_concurrent_max=1) as house:
        await house.start()
        chat = Chat(house)
        question = await chat.say("run slow")
        waiting = await chat.send("stop the server later")  # not an answer, despite its first word
        assert (await Chat(house).say("hello")).content == b"echo: hello"
        assert (await chat.answer(question, "yes")).content == b"ran slow"
        assert (await chat.reply(waiting)).content == b"echo: stop the server later"


async def test_the_person_is_told_that_only_their_no_reached_the_agent(chat):
    reply = await chat.answer(await chat.say("run rm"), "no, use ls")
    assert b"did not get the rest" in reply.content
    assert reply.content.endswith(b"denied rm")


@pytest.mark.quick
async def test_attachments_travel_both_ways(chat):
    attached = json.dumps([{"name": "a.bin", "base64": base64.b64encode(bytes(5)).decode()}])
    reply = await chat.say("see", corral_attachments=attached)
    assert reply.content == b"echo: see [a.bin: 5 bytes]"
    (image,) = json.loads((await chat.say("picture")).fields[b"corral_attachments"])
    assert image == {"name": "image.png", "media_type": "image/png", "base64": PIXEL_PNG}


async def test_progress_precedes_the_whole_reply(chat, state):
    entry = await chat.send("wait gate")
    progress = (await chat.entries(entry, "progress"))[-1]
    assert (progress.content, progress.fields[b"corral_activity"]) == (b"waiting", b"Wait for gate")
    (state / "gate").touch()
    assert (await chat.reply(entry)).content == b"waiting done"
    assert (await chat.house.by_entry("a2a"))[entry][-1].slot == "reply"


async def test_a_cancel_reaches_the_agent_and_stops_it(chat, state):
    entry = await chat.send("wait forever")
    await chat.entries(entry, "progress")
    before = len(lines(state / "cancelled"))
    assert (await chat.say(None, kind="cancel", cancels=entry)).outcome == "cancel_applied"
    assert (await chat.reply(entry)).outcome == "cancelled"
    assert len(lines(state / "cancelled")) == before + 1
    assert not alive(newest_agent(state))


async def test_cancelling_a_question_denies_it(chat, state):
    question = await chat.say("run withdrawn")
    await chat.say(None, kind="cancel", cancels=question.in_reply_to)
    assert (await chat.answer(question, "yes")).outcome == "approval_expired"
    await chat.house.until(lambda: "withdrawn" in lines(state / "denied"), "the denial")


async def test_an_answer_to_a_dead_agent_gets_a_notice(chat, state):
    question = await chat.say("run orphan")
    os.kill(newest_agent(state), signal.SIGKILL)
    await chat.house.until(lambda: not alive(newest_agent(state)), "the agent to die")
    assert b"was not applied" in (await chat.answer(question, "yes")).content
    assert "orphan" not in lines(state / "ran")


@pytest.mark.parametrize(
    ("prompt", "notice", "cause"),
    [
        ("fail", b"The agent reported an error. (session/prompt failed)", "is overloaded"),
        ("crash", b"The agent ended with an error. (exit status 3)", "crashing as requested"),
    ],
)
async def test_only_the_operator_sees_why_the_agent_failed(chat, prompt, notice, cause):
    failed = await chat.say(prompt)
    assert failed.content == notice
    assert cause in (await chat.output(failed))["stderr"]
    assert cause not in chat.house.log(RUNNER) + chat.house.log(DAEMON)


async def test_channels_keep_separate_conversations_across_evictions(house, state):
    first, second = Chat(house, "chat"), Chat(house, "chat")
    assert (await first.say("run allowed")).content == b"ran allowed"
    warm = newest_agent(state)
    assert (await first.say("history")).content == b"run allowed"
    assert newest_agent(state) == warm
    assert (await second.say("history")).content == b"no history"
    assert not alive(warm)
    assert (await first.say("history")).content == b"run allowed | history"


async def test_an_idle_agent_stops_and_a_lost_session_is_reported(house, state):
    chat = Chat(house, "echo")
    assert (await chat.say("run forbidden")).content == b"denied forbidden"
    await house.until(lambda: not alive(newest_agent(state)), "the idle timeout")
    next(file for file in state.glob("session-*") if "forbidden" in file.read_text()).unlink()
    reply = await chat.say("history")
    assert reply.content == b"(The agent could not restore the earlier conversation.)\n\nno history"


async def test_no_answer_in_time_means_deny(tmp_path):
    async with house_with(scripted(tmp_path, approval_timeout_s=1)) as house:
        await house.start()
        chat = Chat(house)
        question = await chat.say("run late later")
        await house.until(lambda: lines(tmp_path / "denied") == ["late", "later"], "the denials")
        assert (await chat.answer(question, "yes")).outcome == "approval_expired"
        assert lines(tmp_path / "ran") == []


@pytest.mark.parametrize("habit", ["late", "locked", "resume"])
async def test_irregular_agents_keep_their_conversation(tmp_path, habit):
    command = [sys.executable, "-IS", irregular_acp_agent.__file__, str(tmp_path), habit]
    async with house_with({"kind": "acp", "command": command}) as house:
        await house.start()
        chat = Chat(house)
        assert (await chat.say("one")).content == b"one;"
        assert (await chat.say("exit")).outcome == "exit_nonzero"
        assert (await chat.say("two")).content == b"one;two;"
        denied = await chat.say("always")
        assert denied.content.endswith(b"could not be allowed just once.)\n\none;two;reject_once;")


async def test_programs_that_do_not_speak_acp_get_notices():
    endless_line = "import os\nwhile True: os.write(1, b'x' * 65536)"
    runners = {
        "a2a": {"command": ["/no/such"]},
        "chat": {"command": ["sh", "-c", "echo hello; exec sleep 600"], "turn_timeout_s": 1},
        "echo": {"command": [sys.executable, "-c", endless_line]},
    }
    changes = {name: {"runner": {"kind": "acp", **rest}} for name, rest in runners.items()}
    async with House(PAIRS[0], changes=changes) as house:
        await house.start()
        outcomes = [(await Chat(house, name).say("hello")).outcome for name in runners]
        assert outcomes == ["start_failed", "timeout", "output_invalid"]
