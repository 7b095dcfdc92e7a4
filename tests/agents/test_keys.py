"""The real agents send the API key that the operator gave, and a saved login stays as it is."""

import base64
import json
from datetime import UTC, datetime

import pytest

from tests.agents.test_turns import PRESETS, share_channels
from tests.contract.agents import AgentChannel, house_with, replace_runner
from tests.harness.agents.lab import (
    AGENTS,
    MODEL_URL,
    AgentLab,
    find_native_codex,
    package_like_nixpkgs,
    write,
)

API = f"{MODEL_URL}/v1"
CODEX = f"""openai_base_url = "{API}"
chatgpt_base_url = "{MODEL_URL}"
analytics.enabled = false
"""
# Each agent's built-in provider: a custom one does not use the saved login.
SETTINGS = {
    ".codex/config.toml": CODEX,
    ".gemini/settings.json": {
        "privacy": {"usageStatisticsEnabled": False},
    },
    ".config/opencode/opencode.json": {
        "model": "anthropic/scripted",
        "provider": {"anthropic": {"models": {"scripted": {}}, "options": {"baseURL": API}}},
    },
}
CLAIMS = {"email": "ann@example.org", "https://api.openai.com/auth": {"chatgpt_plan_type": "plus"}}
TOKEN = f"e30.{base64.urlsafe_b64encode(json.dumps(CLAIMS).encode()).decode().rstrip('=')}.e30"
CHATGPT = {
    "tokens": dict.fromkeys(("id_token", "access_token", "refresh_token", "account_id"), TOKEN),
    "last_refresh": datetime.now(UTC).isoformat(),
}
CLAUDE = {"accessToken": "personal", "expiresAt": 2**42, "scopes": ["user:inference"]}
PROXY = f"""{CODEX}
model_provider = "proxy"
model_providers.proxy = {{ name = "proxy", base_url = "{API}", requires_openai_auth = true }}
"""
LOGINS = {
    "codex-subscription": {".codex/auth.json": CHATGPT},
    "codex-proxy": {
        ".codex/auth.json": {"OPENAI_API_KEY": "personal"},
        ".codex/config.toml": PROXY,
    },
    "claude-subscription": {".claude/.credentials.json": {"claudeAiOauth": CLAUDE}},
    "opencode-key": {
        ".local/share/opencode/auth.json": {"anthropic": {"type": "api", "key": "personal"}}
    },
}


@pytest.fixture
def lab():
    with AgentLab() as started:
        for name, content in SETTINGS.items():
            write(started.root / "person" / name, content)
        yield started


def runner_with(lab, agent, key):
    preset = PRESETS[agent]
    variables = {
        **preset.runner.environment,
        "HOME": str(lab.root / "person"),
        preset.key_variable or "ANTHROPIC_API_KEY": key,
    }
    command = lab.command("env", *map("=".join, variables.items()), *preset.runner.command)
    return preset.runner.model_dump() | {"command": command, "environment": variables}


async def expect_key(lab, chat, key):
    since = lab.count_requests()
    reply = await chat.say(f"WORD-{key[:3]}")
    assert reply.outcome == "completed", await chat.output(reply)
    assert lab.list_keys(since) == {key}
    return reply.content.decode()


@pytest.mark.parametrize("agent", AGENTS)
async def test_a_conversation_continues_with_a_new_key(lab, agent):
    async with house_with(runner_with(lab, agent, "old-dummy-key")) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        await expect_key(lab, chat, "old-dummy-key")
        await replace_runner(house, runner_with(lab, agent, "new-dummy-key"))
        assert "remembered: old,new" in await expect_key(lab, chat, "new-dummy-key")


async def test_codex_ignores_the_key_that_it_saved_under_an_earlier_release(lab):
    earlier = runner_with(lab, "codex", "old-dummy-key")
    earlier["command"] = ["env", "-u", "CODEX_PATH", *earlier["command"]]
    async with house_with(earlier) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        await expect_key(lab, chat, "old-dummy-key")
        await replace_runner(house, runner_with(lab, "codex", "new-dummy-key"))
        assert "remembered: old,new" in await expect_key(lab, chat, "new-dummy-key")
    assert "old-dummy-key" in (lab.root / "person/.codex/auth.json").read_text()


@pytest.mark.parametrize("login", LOGINS)
async def test_a_persons_login_is_not_changed(lab, login):
    before = {}
    for name, content in LOGINS[login].items():
        path = lab.root / "person" / name
        write(path, content)
        before[path] = path.read_bytes()
    async with house_with(runner_with(lab, login.partition("-")[0], "new-dummy-key")) as house:
        share_channels(house.deployment, lab)
        await house.start()
        key = "personal" if login == "opencode-key" else "new-dummy-key"  # as the guide says
        await expect_key(lab, AgentChannel(house), key)
    assert {path: path.read_bytes() for path in before} == before


def runner_like_nixpkgs(lab, codex, key):
    """No `codex` is on PATH, as under the NixOS modules."""
    runner = runner_with(lab, "codex", key)
    adapter = package_like_nixpkgs(lab.root / "package", codex)
    runner["command"][-1:] = [f"PATH={lab.root}/bin", str(adapter)]
    return runner


async def test_codex_starts_from_the_default_of_a_wrapper_and_keeps_the_login(lab):
    login = lab.root / "person/.codex/auth.json"
    write(login, CHATGPT)
    async with house_with(runner_like_nixpkgs(lab, find_native_codex(), "new-dummy-key")) as house:
        share_channels(house.deployment, lab)
        await house.start()
        await expect_key(lab, AgentChannel(house), "new-dummy-key")
    assert login.read_text() == json.dumps(CHATGPT)


@pytest.mark.parametrize("key", ["dummy-key", ""])
@pytest.mark.parametrize("codex", ["", "/absent/codex"])
async def test_a_missing_codex_names_its_variable(lab, codex, key):
    async with house_with(runner_like_nixpkgs(lab, codex, key)) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        reply = await chat.say("hello")
        assert b"CODEX_PATH" in reply.content, await chat.output(reply)
        assert reply.outcome == "start_failed"
