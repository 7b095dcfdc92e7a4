"""What a client shows of a request, with edits applied and threads folded."""

import pytest

from corral.bridge import ids, ports
from corral.bridge.matrix.messages import AUTOMATED, PLACEHOLDER
from corral.bridge.worker import reply as results
from corral.bridge.worker.following import progress
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.unit.bridge.sample_events import in_thread, reply

pytestmark = pytest.mark.suite("ci")


def read_screen(chat, room=ROOM, thread=None):
    """The first line of each of the agent's messages."""
    lines = {}
    for post in chat.find_posts("msgtype", room):
        content = post["content"]
        related = content.get("m.relates_to", {}).get("event_id")
        if "m.new_content" in content:
            if related in lines:
                lines[related] = content["m.new_content"]["body"]
        elif related == thread:
            lines[post["event_id"]] = content["body"]
    return [line.partition("\n")[0] for line in lines.values()]


@pytest.mark.parametrize("is_threaded", [False, True])
async def test_a_question_is_where_its_request_is_and_the_result_comes_last(chat, is_threaded):
    await chat.start()
    root = await chat.write("@scout reply a topic") if is_threaded else None
    place = in_thread(root) if root else {}
    asked = await chat.write("@scout ask x", **place)
    question = await chat.wait_for_question()
    assert read_screen(chat, thread=root) == [progress.ASKING, "which one?"]
    await chat.write("@scout ok", **place)
    hint = "Not approved yet. Reply to the question with **yes** or **no**."
    await chat.wait_for_post(hint)
    await chat.write("yes", **reply(question))
    assert await chat.outcome(asked) == "answered"
    assert read_screen(chat, thread=root) == ["Finished.", "which one?", hint, "x: yes"]


@pytest.mark.parametrize("room", [ROOM, DIRECT])
async def test_the_placeholder_follows_the_work(chat, monkeypatch, room):
    monkeypatch.setattr(progress, "MESSAGE_AFTER_S", 0)
    monkeypatch.setattr(progress, "RESUMED_AFTER_S", 0)
    await chat.start(placeholder_after_s=0)
    asked = await chat.write("task inf x" if room == DIRECT else "@scout task inf x", room=room)
    await chat.wait_for_post(PLACEHOLDER, room)
    chat.agent.tasks["task-1"].state = ports.TaskState.INPUT_REQUIRED
    question = await chat.wait_for_question()
    assert read_screen(chat, room)[0] == progress.ASKING
    await chat.write("yes", room=room, **reply(question))
    await chat.wait_for(lambda: read_screen(chat, room)[0] == PLACEHOLDER, "the work to go on")
    chat.agent.tasks["task-1"].state = ports.TaskState.FAILED
    await chat.outcome(asked)
    assert read_screen(chat, room)[0] == "Failed."


@pytest.mark.suite("ci")
async def test_a_result_that_an_older_bridge_put_into_the_placeholder_stays(chat, monkeypatch):
    render = results._render_result
    monkeypatch.setattr(
        results, "_render_result", lambda run, **_: render(run, edit=True, rings=True)
    )
    await chat.start()
    asked = await chat.write("@scout ask x")
    await chat.write("yes", **reply(await chat.wait_for_question()))
    await chat.outcome(asked)
    assert read_screen(chat) == ["x: yes", "which one?"]


async def test_a_yes_in_the_thread_of_an_earlier_question_approves_nothing(chat):
    await chat.start()
    await chat.write("@scout quiz 2 x")
    first = await chat.wait_for_question()
    await chat.write("yes", **reply(first))
    await chat.wait_for_question(2)
    asked = "UPDATE bridge_delegation_controls SET prepared_at = now() - interval '1 minute'"
    await chat.ledger.execute(asked)
    assert await chat.ask("@scout yes", **in_thread(first)) == "answer_unclear"


@pytest.mark.parametrize("chat_kind", ["direct", "not plain", "bridged", "group"])
async def test_only_a_direct_chat_gets_ordinary_messages(chat, monkeypatch, chat_kind):
    room = ROOM if chat_kind == "group" else DIRECT
    if chat_kind == "bridged":
        chat.server.set_state(room, "m.bridge", "signal", protocol={"id": "signal"})
    await chat.start(plain_direct_chats=chat_kind != "not plain")

    async def ask(text):
        await chat.ask(f"@scout {text}", room=room)
        content = chat.find_posts("msgtype", room)[-1]["content"]
        assert content[AUTOMATED]
        return content["msgtype"], content["m.mentions"]

    quick = "m.text" if chat_kind in ("direct", "bridged") else "m.notice"
    assert await ask("reply x") == await ask("fail") == await ask("lost x") == (quick, {})
    monkeypatch.setattr(results, "NOTIFY_AFTER_S", 0)
    mentions = {} if chat_kind == "direct" else {"user_ids": [ALICE]}
    assert await ask("reply x") == ("m.text", mentions)


async def test_a_reply_in_a_direct_chat_gets_an_ordinary_message_too(chat):
    await chat.start(placeholder_after_s=0)
    await chat.ask("reply first", room=DIRECT)
    first = (await chat.wait_for_post("first", DIRECT))["event_id"]
    await chat.ask("task 0.1 second", room=DIRECT, mention=[SCOUT], **reply(first))
    [second] = chat.find_posts("second", DIRECT)
    assert (second["content"]["msgtype"], second["content"]["m.mentions"]) == ("m.text", {})


async def test_a_bridged_room_takes_the_code_in_a_reply_and_gets_no_edit(chat):
    chat.server.set_state(ROOM, "m.bridge", "signal", protocol={"id": "signal"})
    await chat.start()
    asked = await chat.write("@scout ask x")
    code = ids.answer_code(ids.job(asked, "scout"), 1)
    await chat.write(f"{code} yes", **reply(await chat.wait_for_question()))
    await chat.outcome(asked)
    assert read_screen(chat) == [PLACEHOLDER, "which one?", "x: yes"]


@pytest.mark.parametrize(("name", "shown"), [(None, "scout"), ("Robin", "Robin")])
async def test_status_uses_the_name_that_people_see(chat, name, shown):
    await chat.start(agents={"key": {"url": chat.url, "localpart": "scout", "display_name": name}})
    await chat.write("task inf x", room=DIRECT)
    await chat.write("!status", room=DIRECT)
    status = await chat.wait_for_post("Open requests", DIRECT)
    assert f"1. {shown} for `{ALICE}`" in status["content"]["body"]


async def test_a_bare_yes_in_a_group_approves_nothing_and_gets_one_hint(chat):
    await chat.start()
    asked = await chat.write("@scout ask x")
    question = await chat.wait_for_question()
    await chat.write("yes", **reply(await chat.write("no", BOB)))
    bare = await chat.write("Yes!")
    await chat.write("yes")
    await chat.write("!status")
    await chat.wait_for_post("Open requests")
    [hint] = chat.find_posts("reply to the question itself")
    assert hint["content"]["m.relates_to"]["m.in_reply_to"]["event_id"] == bare
    await chat.write("no", **reply(question))
    assert await chat.outcome(asked) == "answered"
    assert chat.prompts == ["ask x", "no"]
