"""A start and the doctor warn of a mode in which no person approves the agent's commands."""

import json

import pytest

from corral.local.config import mode_warnings
from corral.local.config.expanded_presets import read_preset
from corral.local.stack.lifecycle import LOCK_FILE
from corral.local.stack.location import HOMES_FOLDER
from corral.local.stack.topology import render_source
from corral.local.starting import doctor
from corral.local.starting import options as up_options

BRIDGE = {
    "webhooks": {"ci": {"agent": "scout"}, "other": {"agent": "clerk"}},
    "schedules": {"news": {"agent": "scout", "owner": "@me:corral.test"}},
}


@pytest.mark.parametrize(
    ("preset", "settings", "is_warned"),
    [
        ("claude", {}, False),
        ("claude", {"mode": "acceptEdits"}, False),
        ("claude", {"mode": "auto"}, True),
        ("claude", {"modes": ["auto"]}, True),
        ("claude", {"mode": None}, True),
        ("codex", {}, False),
        ("codex", {"mode": "auto"}, False),
        ("codex", {"mode": "agent"}, True),
        ("codex", {"environment": {}}, True),
        ("gemini", {"mode": "yolo"}, True),
        ("claude", {"mode": "auto", "command": ["wrapper"]}, True),
    ],
)
def test_only_a_mode_that_needs_no_person_is_a_warning(preset, settings, is_warned):
    runner = read_preset(preset) | settings
    assert bool(list(mode_warnings.check_agent("scout", runner, {}, is_exposed=True))) is is_warned
    assert not list(mode_warnings.check_agent("scout", runner, {}, is_exposed=False))


def test_a_start_names_each_risk(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    schedule = ["--schedule", "news=every day at 08:00 Summarise"]
    flags = "--dir state --bridge --bridge-setting schedules.news.owner=null --webhook ci=Why?"
    agent = "--acp --mode auto --permissions deny -- cat"
    up_options.parse([*schedule, *flags.split(), *agent.split()])
    printed = capsys.readouterr().err
    for risk in ("has no sandbox", 'permissions = "deny"', "schedule news"):
        assert risk in printed
    assert "webhook ci" not in printed  # it has an approver by default


def test_the_doctor_reads_what_the_services_run_with(tmp_path):
    source = render_source("scout", "a2a") | {"runner": read_preset("claude") | {"mode": "auto"}}
    file = tmp_path / "config/scout/sources.json"
    file.parent.mkdir(parents=True)
    file.write_text(json.dumps({"version": 1, "agent": "scout", "sources": {"a2a": source}}))
    (tmp_path / "bridge.json").write_text(json.dumps(BRIDGE))
    variables = {
        "COWBOY_CONFIG_DIR": str(tmp_path / "config"),
        "BRIDGE_CONFIG": str(tmp_path / "bridge.json"),
    }

    def list_codes():
        return [found.code for found in doctor.check_services(variables)]

    assert list_codes() == ["mode_unattended"]
    (tmp_path / LOCK_FILE).touch()
    assert list_codes() == ["mode_unconfined", "mode_unattended"]
    (tmp_path / HOMES_FOLDER).mkdir()
    (tmp_path / HOMES_FOLDER / "scout.json").touch()
    assert list_codes() == ["mode_unattended"]
