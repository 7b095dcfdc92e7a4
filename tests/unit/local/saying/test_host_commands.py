"""On a NixOS host, `say` uses the gateway, and other commands say that they need `corral up`."""

import json
import os
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from corral import programs
from corral.core.wire.decisions import APPROVAL_KEY
from corral.local.saying import gateway as say_gateway
from corral.local.saying import routes
from corral.main import cli


@pytest.fixture(autouse=True)
def host(tmp_path, monkeypatch, blockbuster):
    blockbuster.deactivate()  # a command line may read files
    monkeypatch.chdir(tmp_path)
    for name in ("HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setattr(routes, "STARTING_S", 0)
    monkeypatch.setattr(say_gateway, "HOST_STARTING_S", 0)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    file = tmp_path / "settings.json"
    monkeypatch.setattr(programs, "of_host", lambda: {"GATEWAY_CONFIG": str(file)})
    agents = {"a": {"kind": "acp"}}
    config = {"socket": str(tmp_path / "socket"), "agents": agents, "clients": ["corral-say"]}
    file.write_text(json.dumps(config))


def refuse(line):
    result = CliRunner().invoke(cli, line.split())
    assert result.exit_code != 0
    return result.output


@pytest.mark.parametrize("line", ["handoff", "resume", "logs", "sandbox --login", "add-user kim"])
def test_a_command_says_that_it_needs_corral_up(line):
    assert "needs `corral up`" in refuse(line)


def test_say_needs_root(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert "sudo" in refuse("say hello")


def test_say_reports_a_stopped_gateway():
    assert "the gateway is not running" in refuse("say hello")


def test_say_reports_a_host_without_a_gateway(monkeypatch):
    monkeypatch.setattr(programs, "of_host", lambda: {"BRIDGE_CONFIG": "settings.json"})
    assert "this host has no gateway" in refuse("say hello")


def test_say_lists_the_agents_for_a_wrong_name(tmp_path):
    (tmp_path / "socket").touch()
    assert "--agent selects a" in refuse("say --agent b hello")


@pytest.mark.parametrize("text", ["!help", "!Status.", "!new task", "!retry"])
def test_say_sends_no_chat_command_to_a_model(tmp_path, monkeypatch, text):
    (tmp_path / "socket").touch()
    monkeypatch.setattr(say_gateway.RpcClient, "call", AsyncMock(side_effect=[{"tasks": []}]))
    assert "only in a Matrix chat" in refuse(f"say {text}")


def test_a_named_directory_is_not_replaced_by_the_host():
    assert "no deployment is running in absent" in refuse("say --dir absent hello")


def test_say_does_not_give_its_answer_to_an_earlier_approval(tmp_path, monkeypatch):
    def ask(text):
        message = {"messageId": text, "role": "ROLE_AGENT", "parts": [{"text": text}]}
        message["metadata"] = {APPROVAL_KEY: {"id": "earlier"}}
        status = {"state": "TASK_STATE_INPUT_REQUIRED", "message": message}
        return {"id": "t", "contextId": "say", "status": status}

    (tmp_path / "socket").touch()
    again = ask("Unclear. Run this?")
    call = AsyncMock(side_effect=[{"tasks": [ask("Run this?")]}, {"task": again}, again])
    monkeypatch.setattr(say_gateway.RpcClient, "call", call)
    assert '"outcome": "answer_unclear"' in refuse("say --json --answer yes hello")
    assert call.await_count == 3
