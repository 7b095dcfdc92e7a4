"""A command that changes an agent's installation, login or remote access needs permission."""

import pytest

from corral.core.wire.chats import Chat
from corral.core.wire.steering import STEER_ID
from corral.runner.acp.session import slash_commands
from corral.runner.acp.shared_commands import NOT_RUN
from corral.runner.protocol.messages import Go, Kill
from corral.runner.vendors.registry import find_vendor, is_shared_command
from tests.unit.runner.turns.conftest import STUB

INSTALL = "/plugin install tool"


@pytest.fixture(autouse=True)
def _lists_no_commands(clock):
    clock.skip_waits(slash_commands, 2)


@pytest.mark.parametrize(
    ("agent", "shared", "ordinary"),
    [
        (
            "claude",
            (
                f"{INSTALL}|/plugins i x|/marketplace market add .|\ufeff/plugin\xa0rm x"
                "|/plugin\nnew|/config a=b|/settings a=b|/mcp Disable all|/remote-control"
                "|/output-style x|/logout"
            ),
            (
                "/plugin|/plugin list|/plugin marketplace ls|/config|/mcp|/mcp reconnect|/compact"
                "|/plugin-authoring x|/design a logo|see /plugin install x|/extensions install x"
            ),
        ),
        ("codex", "/logout| / LOGOUT now", "/status|/mcp reconnect|/$skill-installer|/config a=b"),
        (
            "gemini",
            "/extensions install x|$extensions link .|/ extensions  update --all",
            "/extensions|/extensions list|/memory refresh|$HOME is unset",
        ),
        ("wrapper", f"{INSTALL}|/logout|$extensions enable x", "/review|/|"),
    ],
)
def test_each_vendors_commands_are_recognised(agent, shared, ordinary):
    texts = f"{shared}|{ordinary}".split("|")
    assert [one for one in texts if is_shared_command(one, find_vendor(agent))] == shared.split("|")


def test_an_unlisted_alias_is_a_command_unless_a_sentence_follows():
    commands = slash_commands.SlashCommands()
    commands.update([{"name": "plugin", "input": {}}])
    assert commands.escape_sentence(b"/plugins install x", "claude") == b"/plugins install x"
    assert commands.escape_sentence(b"/settings is broken", "claude").startswith(b"Message: ")


@pytest.mark.parametrize("case", ["deny", "plan", "schedule"])
async def test_it_is_refused(runner, case):
    await runner.start(permissions="deny" if case == "deny" else "allow", modes=["plan"])
    chat = Chat("room", unprompted=case == "schedule").encode().encode()
    if case == "plan":
        assert await runner.say(INSTALL) == INSTALL
        await runner.say("!mode plan")
    reply = await runner.say(INSTALL, chat=chat)
    assert reply.startswith(NOT_RUN)
    assert INSTALL not in reply
    assert await runner.say("/plugin list", chat=chat) == "/plugin list"


async def test_it_reaches_the_agent_only_after_its_senders_yes(runner):
    await runner.start(command=[*STUB, "claude-agent-acp"])
    question = await runner.run(f"/clear {INSTALL}")
    assert b"all conversations are affected" in question.reply
    assert INSTALL.encode() in question.reply
    assert (await runner.run("go", approval=STEER_ID)).outcome == "not_steered"
    question = await runner.answer(question, "yes", sender=b"bob")
    assert (await runner.answer(question, "no")).reply.decode() == NOT_RUN
    advised = await runner.answer(await runner.run(INSTALL), "no, list them")
    assert advised.reply.endswith(b"no, list them")
    runner.table.handle(Kill((await runner.run(INSTALL)).approval, 1, "cancel"))
    await runner.start(command=[*STUB, "claude-agent-acp"])
    assert INSTALL not in await runner.say("show history")
    assert (await runner.answer(await runner.run(INSTALL), "yes")).reply.decode() == INSTALL


async def test_it_cannot_be_sent_into_a_running_turn(runner):
    await runner.start()
    runner.table.handle(Go((await runner.prepare("steer injected")).turn, 1))
    for text, outcome in (("/config\xa0a=b", "not_steered"), ("go on", "completed")):
        assert (await runner.run(text, approval=STEER_ID)).outcome == outcome
