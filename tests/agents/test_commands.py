"""A real adapter's commands that change its installation or login."""

import pytest

from corral.runner.acp.shared_commands import NOT_RUN
from tests.agents.test_stops import open_chat
from tests.harness.agents.lab import AgentLab, write


@pytest.fixture
def lab():
    with AgentLab() as started:
        yield started


async def test_claude_installs_a_plugin_only_after_a_yes(lab):
    market = lab.root / "market"
    listing = {"name": "m", "owner": {"name": "o"}, "plugins": [{"name": "p", "source": "./p"}]}
    write(market / ".claude-plugin/marketplace.json", listing)
    write(market / "p/.claude-plugin/plugin.json", {"name": "p"})
    commands = (f"/plugin marketplace add {market}", "/plugins install p@m")
    settings = lab.root / "home-claude/.claude/settings.json"
    async with open_chat(lab, "claude", permissions="deny") as chat:
        for command in (*commands, "/settings verbose=true"):
            assert (await chat.say(command)).content.decode().startswith(NOT_RUN)
        assert NOT_RUN not in (await chat.say("/plugin list")).content.decode()
    assert not settings.exists()
    async with open_chat(lab, "claude", permissions="ask") as chat:
        for command in commands:
            question = await chat.say(command)
            assert question.content.count(command.encode()) == 1
            await chat.answer(question, "yes")
    assert '"p@m": true' in settings.read_text()


@pytest.mark.parametrize(
    ("agent", "plan", "command"),
    [
        ("claude", "!mode plan", "/config verbose=true"),
        ("codex", "!mode read-only", "/logout"),
        ("codex", "/plan", "/logout"),
        ("gemini", "!mode plan", "$extensions link ."),
    ],
)
async def test_a_question_becomes_a_refusal_in_a_plan_mode(lab, agent, plan, command):
    async with open_chat(lab, agent, permissions="ask") as chat:
        assert (await chat.answer(await chat.say(command), "no")).content.decode() == NOT_RUN
        await chat.say(plan)
        assert b"read-only or plan mode" in (await chat.say(command)).content
