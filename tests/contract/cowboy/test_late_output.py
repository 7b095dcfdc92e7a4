"""What an ACP agent sends after its turn, and what becomes of its background commands."""

import json
import uuid

import pytest
import pytest_asyncio

from tests.contract.agents import AgentChannel, files_of, lines, scripted
from tests.contract.kit import PAIRS, House
from tests.harness.armed import alive

pytestmark = pytest.mark.asyncio(loop_scope="module")
KEY = "sk-live_0123456789abcdef"


@pytest.fixture(scope="module")
def state(tmp_path_factory):
    return tmp_path_factory.mktemp("agent")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def house(state):
    usual = scripted(state, environment={"API_KEY": KEY})
    tight = scripted(state, processes_max=1, background_max=1, idle_timeout_s=1)
    brief = scripted(state, background_timeout_s=4, approval_timeout_s=1)
    changes = {
        "a2a": {"runner": usual, "late_output": True, "progress": True},
        "chat": {"runner": tight, "late_output": True},
        "echo": {"runner": brief, "late_output": True, "late_per_hour_max": 1},
    }
    async with House(PAIRS[0], changes=changes) as started:
        await started.start()
        yield started


@pytest.fixture
def chat(house):
    return AgentChannel(house)


@pytest.fixture
def start(state):
    """Have the agent start a command. Return the file that ends it, and its pid."""

    async def start_command(chat, report, **fields):
        gate = state / uuid.uuid4().hex
        assert (
            await chat.say(f"later {gate.name} {report}", **fields)
        ).content == b"I will report."
        return gate, int(lines(state / "commands")[-1])

    return start_command


@pytest.mark.suite("ci")
async def test_a_report_is_a_message_of_its_own(chat, start):
    gate, _ = await start(chat, "marked the build failed", thread="t-1")
    gate.touch()
    (report,) = await chat.late(1)
    assert (report.outcome, report.content) == ("completed", b"echo: the build failed")
    assert (report.in_reply_to, report.fields[b"sender"], report.fields[b"thread"]) == (
        "", b"ann", b"t-1",
    )  # fmt: skip
    assert (await chat.say("overlap Paris")).content == b"echo: Paris"
    assert [entry.content for entry in await chat.late(2)] == [report.content, b"echo: report"]


async def test_an_unmarked_report_stays_out_of_the_next_reply(chat, start, state):
    gate, _ = await start(chat, "wait unmarked")
    gate.touch()
    (report,) = await chat.late(1)
    assert report.content == b"waiting"
    (state / "unmarked").touch()
    assert (await chat.late(2))[1].content == b"done"
    assert (await chat.say("Paris")).content == b"echo: Paris"


async def test_work_that_also_answers_the_prompt_is_the_reply(chat):
    assert (await chat.say("marked both")).content == b"echo: both"
    assert await chat.late() == []


async def test_a_file_of_background_work_is_sent(chat, start):
    gate, _ = await start(chat, "marked sh echo 1 > built; echo '[it](built)'")
    gate.touch()
    assert files_of((await chat.late(1))[0]) == {"built": b"1\n"}


async def test_secrets_are_not_sent(chat, start, state):
    gate, _ = await start(chat, "marked leak API_KEY")
    (state / "API_KEY").touch()
    gate.touch()
    text, question = await chat.late(2)
    assert text.content == b"it is [redacted]"
    assert (await chat.answer(question, "yes")).content == b"Approved."
    *_, report = entries = await chat.late(3)
    assert b"leak.txt was not sent" in report.content
    assert files_of(report) == {}
    assert not any(KEY.encode() in value for entry in entries for value in entry.fields.values())


@pytest.mark.parametrize(
    ("answer", "reply", "verdict"),
    [
        ("yes", "Approved.", "ran"),
        ("no", "Denied.", "denied"),
        ("no, ls", "echo: no, ls", "denied"),
    ],
)
async def test_a_late_request_is_asked(chat, start, state, answer, reply, verdict):
    tool = uuid.uuid4().hex
    gate, _ = await start(chat, f"marked run {tool}")
    gate.touch()
    (question,) = await chat.late(1)
    assert f"\n{tool}\n".encode() in question.content
    refused = await chat.answer(question, "yes", sender="bob")
    assert refused.content.startswith(b"Only the person")
    assert (await chat.answer(question, answer)).content.decode() == reply
    assert (await chat.late(2))[1].content.decode() == f"{verdict} {tool}"
    assert lines(state / verdict).count(tool) == 1


@pytest.mark.parametrize("meanwhile", ["!usage", "hello"])
async def test_the_person_who_started_the_work_answers_its_question(chat, start, state, meanwhile):
    tool = uuid.uuid4().hex
    gate, _ = await start(chat, f"marked run {tool}", thread="t-ann")
    await chat.say(meanwhile, sender="bob", thread="t-bob")
    gate.touch()
    (question,) = await chat.late(1)
    assert (question.fields[b"sender"], question.fields[b"thread"]) == (b"ann", b"t-ann")
    assert b"Only the person" in (await chat.answer(question, "yes", sender="bob")).content
    assert tool not in lines(state / "ran")
    assert (await chat.answer(question, "yes")).content == b"Approved."


async def test_work_that_starts_beside_older_work_has_its_own_asker(chat, start):
    server, _ = await start(chat, "marked stopped")
    gate, _ = await start(chat, "marked run deploy", sender="bob")
    gate.touch()
    (question,) = await chat.late(1)
    assert (await chat.answer(question, "no", sender="bob")).content == b"Denied."
    server.touch()


async def test_a_late_form_is_filled_in(chat, start):
    gate, _ = await start(chat, "marked form")
    gate.touch()
    (question,) = await chat.late(1)
    for answer in ("staging", "eu", "2"):
        question = await chat.answer(question, answer)
    assert question.content == b"The agent has your answer."
    content = json.loads((await chat.late(2))[1].content)["content"]
    assert content == {"env": "staging", "regions": ["eu"], "replicas": 2}


async def test_a_cancelled_turn_does_not_deny_later_requests(chat, start, state):
    gate, _ = await start(chat, "marked run unwanted")
    entry = await chat.send("wait never")
    await chat.entries(entry, "progress")
    await chat.say(None, kind="cancel", cancels=entry)
    gate.touch()
    (question,) = await chat.late(1)
    await chat.say(None, kind="cancel", cancels=question.turn_id)
    assert (await chat.late(2))[1].content == b"denied unwanted"


async def test_an_unanswered_request_expires_and_the_rate_limit_only_delays(house, start, state):
    chat = AgentChannel(house, "echo")
    gate, _ = await start(chat, "marked run ignored")
    gate.touch()
    await house.until(lambda: "ignored" in lines(state / "denied"), "the denial")
    assert (await chat.say("next")).content == b"echo: next"
    question, report = await chat.late(2)
    assert (question.outcome, report.content) == ("input_required", b"denied ignored")


async def test_commands_outlive_the_idle_stop_and_other_channels(house, start, state):
    first, second, third = (AgentChannel(house, "chat") for _ in range(3))
    _, first_command = await start(first, "marked first")
    await third.say("hello")
    idle_agent = int(lines(state / "pids")[-1])
    await house.until(lambda: not alive(idle_agent), "the idle stop")
    assert alive(first_command)

    gate, _ = await start(second, "marked second")
    assert (await third.say("again")).content == b"echo: again"
    (notice,) = await first.late(1)
    assert notice.outcome == "background_stopped"
    assert b"other conversations needed its place" in notice.content
    assert not alive(first_command)

    second_agent = int(lines(state / "pids")[-2])
    gate.touch()
    await house.until(lambda: not alive(second_agent), "the idle stop after the report")
    assert [entry.content for entry in await second.late(1)] == [b"echo: second"]


@pytest.mark.parametrize(
    ("source", "message", "reason"),
    [
        ("echo", None, b"its limit is 4 seconds"),
        pytest.param("a2a", "/clear", b"the agent was shut down", marks=pytest.mark.suite("ci")),
        ("a2a", "crash", b"the agent exited"),
    ],
)
async def test_the_channel_is_told_when_a_command_is_stopped(house, start, source, message, reason):
    chat = AgentChannel(house, source)
    _, command = await start(chat, "never")
    if message:
        await chat.say(message)
    (notice,) = await chat.late(1)
    assert reason in notice.content
    assert not alive(command)
