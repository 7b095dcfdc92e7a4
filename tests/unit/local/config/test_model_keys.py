"""No list flag costs an agent its model's only key, and the doctor names an agent without one."""

import os
from pathlib import Path

import pytest

from corral import main
from corral.local.stack import unit_file
from corral.local.stack.own_agent import OwnAgent
from tests.harness.agents.lab import write, write_script
from tests.unit.local.service.test_service import run
from tests.unit.local.service.test_service import trial as trial  # noqa: PLC0414

ANTHROPIC = "ANTHROPIC_API_KEY"
OPENAI = "OPENAI_API_KEY"
BEDROCK = "CLAUDE_CODE_USE_BEDROCK AWS_BEARER_TOKEN_BEDROCK"
CODEX = 'model_provider = "own"\nmodel_providers.own.env_key = "OWN"'


@pytest.fixture(autouse=True)
def home(trial, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(OwnAgent, "check", lambda _: [])
    for name in list(os.environ):
        if name.startswith(("ANTHROPIC_", "OPENAI_", "CLAUDE_", "AWS_")):
            monkeypatch.delenv(name)
    return tmp_path


def install(names, flags=""):
    """Install from a shell that has only these variables."""
    passed = " ".join(f"--env {name}" for name in names.split())
    return run(f"service install {passed} {flags}", 1, **dict.fromkeys(names.split(), "1")).stderr


def list_saved():
    return set(unit_file.read_variables(unit_file.read_directory()))


@pytest.mark.parametrize(
    ("program", "old", "new", "stays"),
    [
        ("--preset claude", f"{ANTHROPIC} ANTHROPIC_BASE_URL", f"GH_TOKEN {OPENAI}", True),
        ("--preset claude", ANTHROPIC, "CLAUDE_CODE_OAUTH_TOKEN", False),
        ("--preset claude --save", BEDROCK, "GH_TOKEN", True),
        ("--preset codex", "OWN", OPENAI, True),
        ("--preset gemini", "GEMINI_API_KEY", "GH_TOKEN", True),
        ("--preset opencode", "OPENROUTER_API_KEY", ANTHROPIC, True),
        ("-- cat", ANTHROPIC, OPENAI, True),
    ],
)
def test_the_only_key_stays_until_its_model_has_another(home, program, old, new, stays):
    write(home / ".codex/config.toml", CODEX)
    write(Path("opencode.json"), {"model": "openrouter/a/b"})
    install(f"{old} REVOKED", program)
    assert ("no other key; to remove" in install(new)) == stays
    install("")
    saved = list_saved()
    assert "REVOKED" not in saved
    assert all((name in saved) == stays for name in old.split())


def test_a_kept_key_survives_an_empty_variable_but_not_its_successor():
    install(ANTHROPIC, "--save --preset claude")
    install("GH_TOKEN")
    run("service install", 1, ANTHROPIC_API_KEY="")
    assert unit_file.read_variables(unit_file.read_directory())[ANTHROPIC] == "1"
    install(OPENAI, "--preset codex")
    assert ANTHROPIC not in list_saved()


def test_the_file_with_the_only_key_stays(home):
    write(home / "model", f"{ANTHROPIC}=1")
    write(home / "git", "GH_TOKEN=1")
    install("", "--preset claude --env-file ~/model")
    install("", "--env-file ~/git")
    assert f'["{home}/model", "{home}/git"]' in run("up --check").stdout


def test_the_doctor_names_an_agent_only_while_nothing_supplies_a_key(home):
    def diagnose():
        lines = main._check_settings([unit_file.read_directory()], {})
        return [(line.what, line.level) for line in lines]

    write(home / "keys", "")
    install("GH_TOKEN ANTHROPIC_BASE_URL", "--preset claude --env-file ~/keys")
    write_script(home / "claude-agent-acp")
    assert diagnose() == [("agent scout", "warn")]
    write(home / "package.json", {"name": "claude-agent-acp", "version": "0.117.1"})
    assert diagnose() == [("agent scout", "bad")]
    for name, text in {
        ".claude/.credentials.json": "{}",
        "clone/.claude/settings.json": {"apiKeyHelper": "pass"},
        "keys": f"{ANTHROPIC}=1",
    }.items():
        write(home / name, text)
        assert not diagnose()
        (home / name).unlink()
    install(ANTHROPIC)
    assert not diagnose()


@pytest.mark.parametrize(
    ("variable", "config", "is_missing"),
    [
        ("GH_TOKEN", {}, True),
        ("GH_TOKEN", {"model": "anthropic/claude-sonnet-5"}, True),
        ("GH_TOKEN", {"provider": {"own": {"options": {"apiKey": "{env:OWN}"}}}}, True),
        (ANTHROPIC, {}, False),
        ("GH_TOKEN", {"model": "opencode/big-pickle"}, False),
        ("GH_TOKEN", {"enabled_providers": ["opencode"]}, False),
        ("GH_TOKEN", {"provider": {"own": {"options": {"baseURL": "http://127.0.0.1"}}}}, False),
    ],
)
def test_a_start_says_what_opencode_lacks(variable, config, is_missing):
    write(Path("opencode.json"), config)
    assert ("neither a key nor a login" in install(variable, "--preset opencode")) == is_missing
