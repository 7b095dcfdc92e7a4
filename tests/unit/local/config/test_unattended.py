"""`--unattended` stands for ordinary settings, and never loosens one of the user's."""

import tomllib

import pytest

from corral.core.errors import CorralError
from corral.local.config import check, unattended
from corral.local.starting.reporting import print_finding
from tests.harness.agents.lab import write
from tests.unit.local.config.test_sandbox import configure as configure  # noqa: PLC0414

SAVED = {"sandbox": True, "isolate": True, "auto_continue": True, "turn_timeout_s": 28_800}


@pytest.fixture
def start(configure, tmp_path, capsys):
    def start(line, table=None):
        if table:
            write(tmp_path / "up/corral.toml", f"[agents.scout]\n{table}")
        configuration = configure(f"--unattended {line}")
        described = configuration.description
        for finding in unattended.explain_freedom(
            "scout", described.agents["scout"], described.bridge or {}
        ):
            print_finding(finding)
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
    assert "cannot count its calls, so set a spend limit" in said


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


def test_it_saves_no_cap_and_needs_no_warning_with_a_key(start, tmp_path):
    write(tmp_path / "keys.env", "ANTHROPIC_API_KEY=key")
    table, said = start("--preset=claude --env-file=~/keys.env")
    assert "task_cost_max" not in table
    assert "spend limit" not in said


def test_a_saved_cap_stays(start, monkeypatch):
    monkeypatch.setenv("ANTHROPIC_API_KEY", "key")
    own = 'preset = "claude"\nenv = ["ANTHROPIC_API_KEY"]\ntask_cost_max = 100'
    assert start("", own)[0]["task_cost_max"] == 100


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("--task-cost-max=1 --preset=claude", "task_cost_max: .* not isolated"),
        ("--task-cost-max=1 --sandbox --preset=claude", "task_cost_max: .* not isolated"),
        ("--task-cost-max=1 --isolate --acp -- cat", "task_cost_max: .* a login"),
        (
            "--task-cost-max=1 --isolate --model-url=http://127.0.0.1:9 --model=m",
            "task_cost_max: .*:9 has no API key",
        ),
        ("--task-cost-max=0 --isolate --preset=claude", "--task-cost-max takes 0.001 to"),
        ("--task-cost-max=nan --isolate --preset=claude", "--task-cost-max takes 0.001 to"),
    ],
)
def test_the_start_refuses_a_cap_that_cannot_hold(configure, line, error):
    with pytest.raises(CorralError, match=error):
        list(check.check_agents(configure(line)))
