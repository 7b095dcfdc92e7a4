"""The ACP runner, against an agent built on the official SDK."""

import asyncio
import base64
import json
import os
import signal
import subprocess
import sys

import pytest
import pytest_asyncio
from markdown_it import MarkdownIt

from corral.local.stack.cowboy import DAEMON, RUNNER
from corral.runner.acp.output.passages import HEADING
from tests.contract.agents import AgentChannel, files_of, house_with, lines, scripted
from tests.contract.kit import PAIRS, House
from tests.harness.agents import irregular_acp_agent
from tests.harness.armed import alive

pytestmark = pytest.mark.asyncio(loop_scope="module")
PIXEL_PNG = (
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg"
    "=="
)
KEY = "sk-live_0123456789abcdef"


@pytest.fixture(scope="module")
def state(tmp_path_factory):
    folder = tmp_path_factory.mktemp("agent")
    (folder / "token").write_text("token-of-the-server\r\n")
    return folder


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def house(state):
    servers = {
        "local": {"command": "printenv", "args": ["T"], "env_files": {"T": str(state / "token")}},
        "remote": {"url": "http://127.0.0.1:1/mcp", "token_file": str(state / "token")},
    }
    runner = scripted(state, allow_always=True, environment={"API_KEY": KEY}, mcp_servers=servers)
    changes = {
        "a2a": {"runner": runner, "progress": True, "turns_concurrent_max": 1},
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
    return AgentChannel(house)


def newest_agent(state):
    return int(lines(state / "pids")[-1])


@pytest.mark.suite("ci")
async def test_only_the_askers_plain_yes_to_the_shown_request_approves(chat, state):
    first = await chat.say("run build deploy")
    assert b"```\nRun build\nbuild\n```" in first.content
    assert b"Only the person" in (await chat.answer(first, "yes", sender="bob")).content
    assert b"not a plain yes" in (await chat.answer(first, "yes, but later")).content
    assert b"by replying" in (await chat.say("yes")).content
    assert "build" not in lines(state / "ran")
    second = await chat.answer(first, "Yes!")
    assert b"Run deploy" in second.content
    assert (await chat.answer(first, "yes")).outcome == "approval_expired"
    assert second.content.startswith(b"ran build\n\n")
    reply = await chat.answer(second, "no")
    assert reply.content.decode() == f"denied deploy\n\n{HEADING}\n\n> ran build"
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
        chat = AgentChannel(house)
        question = await chat.say("run slow")
        waiting = await chat.send("stop the server later")  # not an answer, despite its first word
        assert (await AgentChannel(house).say("hello")).content == b"echo: hello"
        assert (await chat.answer(question, "yes")).content == b"ran slow"
        assert (await chat.reply(waiting)).content == b"echo: stop the server later"


@pytest.mark.suite("quick")
async def test_a_no_with_advice_denies_and_passes_the_advice_on(chat, state):
    reply = await chat.answer(await chat.say("run rm"), "no, use ls")
    assert reply.content == b"denied rm\n\necho: no, use ls"
    assert lines(state / "outcomes")[-1] == "No"


@pytest.mark.suite("quick")
async def test_options_are_shown_by_name_and_yes_picks_none_of_them(chat):
    question = await chat.say("choose")
    assert b"1. staging\n2. production\n3. Nowhere" in question.content
    assert b"choose one of the options" in (await chat.answer(question, "yes")).content
    assert (await chat.answer(question, "Production")).content == b"chose production"


@pytest.mark.suite("ci")
async def test_a_form_is_asked_field_by_field(chat):
    first = await chat.say("form")
    assert b"Where to?\n\n**Environment** (1 of 3)\n\n1. staging\n2. production" in first.content
    second = await chat.answer(first, "my laptop")
    assert (await chat.answer(first, "1")).outcome == "approval_expired"
    assert b"Only the person" in (await chat.answer(second, "eu", sender="bob")).content
    third = await chat.answer(second, "1, Asia")
    assert b"does not fit" in (await chat.answer(third, "10")).content
    content = json.loads((await chat.answer(third, "3")).content)["content"]
    assert content == {"env_custom": "my laptop", "regions": ["eu", "asia"], "replicas": 3}
    required = await chat.answer(await chat.say("form"), "skip")
    assert json.loads((await chat.answer(required, "skip")).content) == {"action": "decline"}


async def test_a_file_is_no_answer_and_its_sender_is_told(chat):
    picture = json.dumps([{"base64": PIXEL_PNG, "name": "a.png", "media_type": "image/png"}])
    form = await chat.say("form")
    assert form.fields[b"corral_approval"].endswith(b".form")
    again = await chat.answer(form, "like this", corral_attachments=picture)
    assert again.content.startswith(b"A file cannot answer this question")
    assert b"(1 of 3)" in again.content
    await chat.answer(await chat.answer(again, "skip"), "skip")
    question = await chat.say("run paint")
    assert not question.fields[b"corral_approval"].endswith(b".form")
    assert b"a.png" in (await chat.answer(question, "no", corral_attachments=picture)).content


@pytest.mark.suite("quick")
async def test_the_explanation_comes_first_and_always_is_passed_on(chat, state):
    question = await chat.say("explain curl")
    assert question.content.startswith(b"I need curl")
    tokens = MarkdownIt().parse(question.content.decode())
    explanation, request = (token.content for token in tokens if token.type == "fence")
    assert (explanation, request[:8]) == ("it is missing\n", "Run curl")
    assert b"in other rooms too" in question.content
    await chat.answer(question, "always")
    assert lines(state / "outcomes")[-1] == "Always"


@pytest.mark.suite("quick")
async def test_a_plan_is_markdown_and_offers_no_wider_mode(chat):
    question = await chat.say("plan")
    assert question.content.startswith(b"# Plan\n\n1. Test\n2. Ship\n\n")
    assert b"Skip all" not in question.content
    assert b"not available" in (await chat.answer(question, "always")).content
    assert (await chat.answer(question, "yes")).content == b"Start"


@pytest.mark.suite("quick")
async def test_a_silent_stop_is_answered_and_long_text_becomes_a_file(chat):
    silent = await chat.say("silent")
    assert (silent.outcome, silent.content) == ("completed", b"The agent ended without a reply.")
    reply = await chat.say("narrate 20000")
    assert reply.outcome == "completed"
    assert reply.content.endswith(b"line 19999\n")
    assert files_of(reply)["reply.md"] == b"".join(b"line %d\n" % n for n in range(20000))


@pytest.mark.suite("quick")
async def test_a_secret_reaches_no_progress_question_reply_or_file(chat, state):
    entry = await chat.send("leak API_KEY")
    progress = (await chat.entries(entry, "progress"))[-1]
    assert progress.fields[b"corral_activity"] == b"Use [redacted]"
    assert progress.content == b"it is "
    (state / "API_KEY").touch()
    question = await chat.reply(entry)
    assert b"\n[redacted]\n" in question.content
    reply = await chat.answer(question, "yes")
    assert reply.content.startswith(b"ran [redacted] [file](leak.txt)")
    assert reply.content.endswith(b"> it is [redacted]")
    assert b"leak.txt was not sent: it contains one of the agent's secrets" in reply.content
    assert KEY[10:].encode() not in question.content
    assert files_of(reply) == files_of(await chat.say("link leak.txt")) == {}
    assert b"outside the agent's workspace" in (await chat.say(f"link {state}/token")).content


@pytest.mark.suite("quick")
async def test_mcp_servers_get_their_secrets_from_files(chat, state):
    assert (await chat.say("config")).content.endswith(b"local remote")
    local, remote = json.loads(lines(state / "servers")[-1])
    assert remote["headers"] == [{"name": "Authorization", "value": "Bearer token-of-the-server"}]
    assert "token-of" not in json.dumps(local)
    printed = await asyncio.to_thread(subprocess.check_output, [local["command"], *local["args"]])
    assert printed == b"token-of-the-server\n"
    assert (await chat.say("token-of-the-server")).content == b"echo: [redacted]"


@pytest.mark.suite("ci")
async def test_choices_and_usage_survive_a_restart_and_clear_starts_afresh(house):
    chat = AgentChannel(house)
    assert b"1. Small\n2. Large" in (await chat.say("!model")).content
    assert (await chat.say("!model 2")).content == b"The model is now **Large**."
    assert b"does not permit" in (await chat.say("!mode yolo")).content
    await chat.say("!mode plan")
    await chat.say("escalate")
    assert (await chat.say("config")).content.startswith(b"large plan")
    await chat.say("crash")
    assert (await chat.say("config")).content.startswith(b"large plan")
    usage = (await chat.say("!usage")).content
    assert b"500 of 2,000 tokens (25%)" in usage
    assert b"1.00 USD" in usage
    assert (await chat.say("/clear")).content == b"Started a new conversation."
    assert (await chat.say("config")).content.startswith(b"small default")
    await chat.say("crash")
    assert (await chat.say("history")).content == b"config | crash"


async def test_each_reply_or_notice_carries_its_own_cost(house):
    chat = AgentChannel(house)
    texts = "one", "two", "!usage", "crash", "after the restart", "crash", "again"
    costs = [(await chat.say(text)).fields.get(b"corral_cost_micros") for text in texts]
    assert costs == [None if text == "!usage" else b"250000" for text in texts]


@pytest.mark.suite("quick")
async def test_a_withdrawn_question_is_reported_and_its_reply_collected(chat, state):
    question = await chat.say("withdraw later")
    (state / "later").touch()

    async def reported():
        entries = (await chat.house.by_entry("a2a"))[question.in_reply_to]
        return [entry.fields.get(b"corral_withdrawn") for entry in entries][-1]

    approval = await chat.house.until_async(reported, "the withdrawal")
    reply = await chat.say("", corral_approval=approval)
    assert b"withdrew" in reply.content
    assert b"without it" in reply.content


@pytest.mark.suite("quick")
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


@pytest.mark.suite("quick")
async def test_a_cancel_reaches_the_agent_which_stays_warm(chat, state):
    entry = await chat.send("wait forever")
    await chat.entries(entry, "progress")
    before = len(lines(state / "cancelled"))
    assert (await chat.say(None, kind="cancel", cancels=entry)).outcome == "cancel_applied"
    assert (await chat.reply(entry)).outcome == "cancelled"
    assert len(lines(state / "cancelled")) == before + 1
    agents = lines(state / "pids")
    assert (await chat.say("next")).content == b"echo: next"
    assert lines(state / "pids") == agents


@pytest.mark.suite("quick")
async def test_cancelling_a_question_responds_cancelled(chat, state):
    question = await chat.say("run withdrawn")
    agents = lines(state / "pids")
    await chat.say(None, kind="cancel", cancels=question.in_reply_to)
    assert (await chat.answer(question, "yes")).outcome == "approval_expired"
    await chat.house.until(lambda: "withdrawn" in lines(state / "denied"), "the denial")
    assert lines(state / "outcomes")[-1] == "cancelled"
    assert (await chat.say("next")).content == b"echo: next"
    assert lines(state / "pids") == agents


async def test_an_agent_that_ignores_a_cancel_is_killed(chat, state):
    await chat.say("/clear hello")
    entry = await chat.send("think 600000")
    await chat.house.until(lambda: any("600000" in f.read_text() for f in state.glob("s*")), "it")
    await chat.say(None, kind="cancel", cancels=entry)
    assert (await chat.reply(entry)).outcome == "cancelled"
    assert not alive(newest_agent(state))


@pytest.mark.suite("ci")
async def test_a_failure_has_its_cause_the_next_step_and_the_text_so_far(chat):
    failed = await chat.say("fail Credit balance is too low for org-1234")
    assert failed.outcome == "agent_error"
    assert b"out of credit; ask the operator" in failed.content
    assert failed.content.endswith(b"The first half is done.")
    assert b"org-1234" not in failed.content
    assert b"the operator must set its API key" in (await chat.say("fail login")).content


async def test_a_reply_that_nobody_collected_comes_with_the_next_one(tmp_path):
    async with house_with(scripted(tmp_path, approval_timeout_s=3)) as house:
        await house.start()
        chat = AgentChannel(house)
        question = await chat.say("withdraw gate")
        assert b"Always" not in question.content
        (tmp_path / "gate").touch()
        reply = await chat.say("next")
        assert b"without it" in reply.content
        assert reply.content.endswith(b"echo: next")


async def test_an_answer_to_a_dead_agent_gets_a_notice(chat, state):
    await chat.say("/clear")  # so that this channel has the newest agent
    question = await chat.say("run orphan")
    os.kill(newest_agent(state), signal.SIGKILL)
    await chat.house.until(lambda: not alive(newest_agent(state)), "the agent to die")
    assert (await chat.answer(question, "yes")).outcome == "approval_expired"
    assert "orphan" not in lines(state / "ran")


@pytest.mark.parametrize(
    ("prompt", "notice", "cause"),
    [
        ("fail", b"error. (the model's server is overloaded or", "the model is overloaded"),
        ("crash", b"The agent ended with an error. (exit status 3)", "crashing as requested"),
    ],
)
async def test_only_the_operator_sees_why_the_agent_failed(chat, prompt, notice, cause):
    failed = await chat.say(prompt)
    assert notice in failed.content
    assert cause in (await chat.output(failed))["stderr"]
    assert cause not in chat.house.log(RUNNER) + chat.house.log(DAEMON)


async def test_channels_keep_separate_conversations_across_evictions(house, state):
    first, second = AgentChannel(house, "chat"), AgentChannel(house, "chat")
    assert (await first.say("run allowed")).content == b"ran allowed"
    warm = newest_agent(state)
    assert (await first.say("history")).content == b"run allowed"
    assert newest_agent(state) == warm
    assert (await second.say("history")).content == b"no history"
    assert not alive(warm)
    assert (await first.say("history")).content == b"run allowed | history"
    assert (await first.answer(await first.say("choose"), "2")).content == b"chose production"


async def test_an_idle_agent_stops_and_a_lost_session_is_reported(house, state):
    chat = AgentChannel(house, "echo")
    assert (await chat.say("run forbidden")).content == b"denied forbidden"
    await house.until(lambda: not alive(newest_agent(state)), "the idle timeout")
    next(file for file in state.glob("session-*") if "forbidden" in file.read_text()).unlink()
    reply = await chat.say("history")
    assert reply.content == b"(The agent could not restore the earlier conversation.)\n\nno history"


async def test_no_answer_in_time_means_deny(tmp_path):
    async with house_with(scripted(tmp_path, approval_timeout_s=1)) as house:
        await house.start()
        chat = AgentChannel(house)
        question = await chat.say("run late later")
        await house.until(lambda: lines(tmp_path / "denied") == ["late", "later"], "the denials")
        assert (await chat.answer(question, "yes")).outcome == "approval_expired"
        assert lines(tmp_path / "ran") == []


@pytest.mark.parametrize("habit", ["late", "locked", "resume"])
async def test_irregular_agents_keep_their_conversation(tmp_path, habit):
    command = [sys.executable, "-IS", irregular_acp_agent.__file__, str(tmp_path), habit]
    async with house_with({"kind": "acp", "command": command}) as house:
        await house.start()
        chat = AgentChannel(house)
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
        outcomes = [(await AgentChannel(house, name).say("hello")).outcome for name in runners]
        assert outcomes == ["start_failed", "timeout", "output_invalid"]


async def test_a_program_that_is_missing_is_named_however_the_adapter_fails():
    complain = "read request; echo 'Codex app-server could not be started (spawn ENOENT)' >&2"
    error = {"code": -32603, "message": "Connection is disposed."}
    response = json.dumps({"jsonrpc": "2.0", "id": 0, "error": error})
    scripts = {
        "a2a": f"{complain}; exit 1",
        "chat": f"{complain}; echo '{response}'; read end",
        "echo": f"read request; echo '{response}'; read end",
    }
    changes = {
        name: {"runner": {"kind": "acp", "command": ["sh", "-c", script]}}
        for name, script in scripts.items()
    }
    async with House(PAIRS[0], changes=changes) as house:
        await house.start()
        exited, refused, silent = [await AgentChannel(house, name).say("hi") for name in scripts]
    assert b"Codex was not found" in exited.content
    assert b"Codex was not found" in refused.content
    assert b"the operator can see the cause" in silent.content
