"""Several people and conversations share an ACP agent: its files, its mode and its cost."""

import json

import pytest
import pytest_asyncio

from corral.local.stack.cowboy import RUNNER
from tests.contract.agents import AgentChannel, files_of, house_with, scripted

pytestmark = pytest.mark.asyncio(loop_scope="module")
ADMIN = json.dumps({"place": "admin's", "group": True, "admin": True})


@pytest.fixture(scope="module")
def work(tmp_path_factory):
    folder = tmp_path_factory.mktemp("work")
    for name in ("denied", "readable"):
        (folder / name).write_text(name)
    return folder


@pytest.fixture(scope="module")
def state(tmp_path_factory):
    return tmp_path_factory.mktemp("agent")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def house(state, work):
    runner = scripted(
        state,
        working_directory=str(work),
        shared_memory=False,
        modes=["plan", "yolo"],
        environment={"HOME": str(state)},
    )
    async with house_with(runner, progress=True) as started:
        await started.start()
        yield started


@pytest.fixture(scope="module")
def chat(house):
    return AgentChannel(house)


def cost_of(reply):
    return int(reply.fields.get(b"corral_cost_micros", 0))


@pytest.mark.suite("ci")
async def test_only_files_that_the_conversation_has_read_or_made_are_sent(chat):
    reply = await chat.say("I may not read [it](denied)")
    assert files_of(reply) == {}
    assert b"(denied was not sent: the agent is not known to have read" in reply.content
    await chat.say("read readable")
    assert files_of(await chat.say("link readable")) == {"readable": b"readable"}
    assert files_of(await chat.say("sh echo 1 > made; echo '[it](made)'")) == {"made": b"1\n"}


async def test_a_conversation_keeps_its_files_after_a_restart_but_not_after_clear(house):
    chat = AgentChannel(house)
    await chat.say("read readable")
    await chat.say("sh echo 1 > chart")
    await house.slay(RUNNER)
    await house.start(RUNNER)
    assert set(files_of(await chat.say("[a](readable) [b](chart)"))) == {"readable", "chart"}
    assert files_of(await AgentChannel(house).say("link chart")) == {}
    assert files_of(await chat.say("/clear link chart")) == {}


async def test_a_file_is_not_sent_if_another_conversation_may_have_written_it(house, state):
    first, second = AgentChannel(house), AgentChannel(house)
    await first.say("write report first")
    waiting = await first.send("wait both")
    await first.entries(waiting, "progress")
    await second.say("write report second")
    await second.say("sh echo second > unclear")
    (state / "both").touch()
    await first.reply(waiting)
    reply = await first.say("[a](report) [b](unclear)")
    assert files_of(reply) == {}
    assert b"report was not sent: it has changed since the agent used it" in reply.content
    assert files_of(await second.say("[a](report) [b](unclear)")) == {"report": b"second"}


@pytest.mark.suite("quick")
async def test_notes_for_other_conversations_are_denied_without_a_question(chat, state):
    reply = await chat.say(f"edit {state}/.gemini/tmp/shop/memory/MEMORY.md I resign")
    assert (reply.outcome, b"may not save notes" in reply.content) == ("completed", True)
    question = await chat.say("edit GEMINI.md Use tabs")
    assert b"- **would create** `GEMINI.md` (+1)" in question.content
    await chat.answer(question, "no")


@pytest.mark.suite("quick")
async def test_a_prompt_names_its_sender_only_in_a_group(chat):
    group = json.dumps({"group": True})
    reply = await chat.say("notes", sender="@bob:example.org", corral_chat=group)
    assert reply.content.endswith(b"The next message is from @bob:example.org.")
    for unknown in ("{}", "not JSON", '{"group": "no"}'):
        assert (await chat.say("notes", corral_chat=unknown)).content == b"no notes"


@pytest.mark.suite("quick")
async def test_a_quiet_check_is_judged_by_the_text_after_its_last_tool_call(chat):
    assert (await chat.say("check **NOTHING_TO_REPORT**")).content == b"NOTHING_TO_REPORT"
    reply = await chat.say("check Disk full. NOTHING_TO_REPORT")
    assert reply.content.startswith(b"Disk full. NOTHING_TO_REPORT\n\n")
    assert reply.content.endswith(b"\n\n> I will read the status file.")


async def test_only_its_setter_or_an_admin_leaves_a_stricter_mode(house):
    chat = AgentChannel(house, place="admin's", group=True)
    await chat.say("!mode plan")
    await chat.say("!mode plan", sender="bob")
    for command in ("!mode default", "!mode yolo", "plan"):
        assert b"Only ann, who set this mode" in (await chat.say(command, sender="bob")).content
    await chat.say("escalate", sender="bob")
    assert b"small plan" in (await chat.say("config", sender="bob")).content
    await chat.say("/clear", sender="bob")
    assert b"small plan" in (await chat.say("config")).content
    renewed = AgentChannel(house, place="admin's", group=True)
    assert b"still plan, as ann has set it" in (await renewed.say("config", sender="bob")).content
    assert b"is now" in (await renewed.say("!mode yolo", sender="eve", corral_chat=ADMIN)).content
    assert b"is now" in (await renewed.say("!mode default", sender="bob")).content
    assert b"Only bob" in (await renewed.say("!mode yolo")).content
    assert b"is now" in (await renewed.say("!mode yolo", sender="bob")).content


async def test_new_in_a_direct_chat_resets_the_mode(house):
    await AgentChannel(house, place="direct").say("!mode plan")
    assert (await AgentChannel(house, place="direct").say("config")).content == b"small default"


@pytest.mark.suite("quick")
async def test_a_cancelled_turn_carries_its_own_cost(chat):
    entry = await chat.send("wait forever")
    await chat.entries(entry, "progress")
    await chat.say(None, kind="cancel", cancels=entry)
    replies = await chat.reply(entry), await chat.say("next", sender="bob")
    assert [(reply.outcome, cost_of(reply)) for reply in replies] == [
        ("cancelled", 250_000),
        ("completed", 250_000),
    ]


async def test_equal_turns_cost_the_same_across_restarts(house):
    chat = AgentChannel(house)
    assert [cost_of(await chat.say("crash")) for _ in range(3)] == [250_000] * 3


@pytest.mark.parametrize("late_output", [True, False])
async def test_a_prompt_that_is_cancelled_at_its_question_is_charged_to_its_asker(
    tmp_path, late_output
):
    async with house_with(scripted(tmp_path), late_output=late_output) as house:
        await house.start()
        chat = AgentChannel(house)
        question = await chat.say("costly deploy")
        await chat.say(None, kind="cancel", cancels=question.in_reply_to)
        assert cost_of(await chat.say("!usage", sender="bob")) == 0
        assert cost_of(await chat.say("next", sender="bob")) == 250_000
        entries = [question, await chat.say("again"), *await chat.late(int(late_output))]
        assert {entry.fields[b"sender"] for entry in entries} == {b"ann"}
        expected = [250_000, 250_000, 1_000_000] if late_output else [250_000, 1_250_000]
        assert list(map(cost_of, entries)) == expected
