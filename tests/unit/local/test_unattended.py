"""`--unattended` stands for ordinary settings, and never loosens one of the user's."""

import tomllib

import pytest

from corral.core.errors import CorralError
from corral.local.config import unattended
from tests.harness.agents.lab import write
from tests.unit.local.test_sandbox import configure as configure  # noqa: PLC0414

SAVED = {"sandbox": True, "isolate": True, "auto_continue": True, "turn_timeout_s": 28_800}


@pytest.fixture
def start(configure, tmp_path, capsys):
    def start(line, table=None):
        if table:
            write(tmp_path / "up/corral.toml", f"[agents.scout]\n{table}")
        configuration = configure(f"--unattended {line}")
        described = configuration.description
        unattended.announce_freedom("scout", described.agents["scout"], described.bridge or {})
        table = tomllib.loads(configuration.text)["agents"]["scout"]
        table.pop("working_directory", None)
        return table, capsys.readouterr().err

    return start


@pytest.mark.parametrize(
    ("preset", "mode"), [("claude", {"mode": "auto"}), ("codex", {"mode": "agent"}), ("gemini", {})]
)
def test_it_saves_ordinary_settings_and_allows_nothing_unreviewed(start, preset, mode):
    table, said = start(f"--preset={preset}")
    assert table == {"preset": preset, **SAVED, **mode}
    assert ("no reviewed mode, so approvals still wait" in said) != bool(mode)
    assert "No budget stops a running turn" in said


def test_the_users_own_values_win(start):
    own = 'preset = "claude"\nmode = "default"\nturn_timeout_s = 3600\nauto_continue = false'
    assert start("", own)[0] == SAVED | tomllib.loads(own)
    assert "mode" not in start("", 'preset="codex"\nenvironment.INITIAL_AGENT_MODE="read-only"')[0]
    assert start("--mode=auto", 'preset = "codex"')[0]["mode"] == "auto"
    assert start("--preset=codex", 'preset = "claude"\nmode = "auto"')[0]["mode"] == "agent"


@pytest.mark.parametrize(
    ("line", "table"),
    [
        ("--no-isolate --preset=claude", None),
        ("--no-sandbox --preset=claude", None),
        ("", 'preset = "claude"\nisolate = false'),
        ("", 'preset = "claude"\nsandbox = false'),
    ],
)
def test_it_refuses_without_isolation(start, line, table):
    with pytest.raises(CorralError, match="--unattended needs isolation"):
        start(line, table)


def test_the_start_names_the_only_project_and_the_webhooks(start):
    table, said = start("--bridge --preset=claude --project=shop=~/a --webhook=ci=Explain")
    assert table["default_project"] == "shop"
    assert "default project, shop" in said
    assert "same rights: the webhook ci" in said
    assert "default_project" not in start("--preset=claude --project=a=~/a --project=b=~/b")[0]
