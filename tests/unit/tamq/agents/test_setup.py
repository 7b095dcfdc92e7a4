"""`tamq setup`, the options that `tamq run` adds, and the error inside a sandbox."""

import errno
import json
import os
import socket
import tomllib

import pytest
from click.testing import CliRunner

from corral.core import control_socket
from corral.core.errors import CorralError
from corral.tamq.agents.setup import FRAGMENTS, with_options
from corral.tamq.client import Client
from corral.tamq.main import cli
from tests.harness.agents.lab import write, write_script


@pytest.fixture
def setup(tmp_path):
    environ = dict.fromkeys(
        ["CODEX_HOME", "CLAUDE_CONFIG_DIR", "GEMINI_CLI_HOME", "XDG_CONFIG_HOME"]
    )
    runner = CliRunner(env=environ | {"HOME": str(tmp_path)})

    def run(*arguments, socket="/run/tamq.sock", status=0):
        result = runner.invoke(cli, ["--socket", socket, "setup", *arguments, "--json"])
        assert result.exit_code == status, result.output
        return json.loads(result.output)

    return run


@pytest.mark.parametrize("agent", FRAGMENTS)
def test_setup_writes_only_on_request_and_is_idempotent(setup, tmp_path, agent):
    printed = setup(agent)["files"]
    assert list(tmp_path.iterdir()) == []
    assert setup(agent, "--write")["written"] == list(printed)
    assert {str(one): one.read_text() for one in tmp_path.rglob("*") if one.is_file()} == printed
    assert setup(agent, "--write")["written"] == []


def test_toml_keeps_its_comments_mode_and_symlink(setup, tmp_path):
    real, link = tmp_path / "dotfiles/codex.toml", tmp_path / ".codex/config.toml"
    write(real, '\ufeff# mine\r\nmodel = "m"')
    real.chmod(0o640)
    link.parent.mkdir()
    link.symlink_to(real)
    setup("codex", "--write")
    write(real, real.read_text() + "[tui]\nanimations = false\n")
    setup("codex", "--write", socket='/run/"🐎"\\1.sock')
    settings = tomllib.loads(real.read_text())
    assert settings["mcp_servers"]["corral"]["args"][-2:] == ['/run/"🐎"\\1.sock', "mcp"]
    assert (settings["model"], settings["tui"]) == ("m", {"animations": False})
    assert real.read_text().startswith("# mine\n")
    assert (link.is_symlink(), real.stat().st_mode & 0o777) == (True, 0o640)


def test_json_keeps_the_users_rules(setup, tmp_path):
    file = tmp_path / ".claude/settings.json"
    write(file, {"permissions": {"allow": ["Read"], "deny": ["WebFetch"]}})
    setup("claude", "--write")
    permissions = json.loads(file.read_text())["permissions"]
    assert permissions["allow"][:2] == ["Read", "mcp__corral__ack"]
    assert permissions["deny"] == ["WebFetch"]
    assert "mcp__corral__send" not in permissions["allow"]


@pytest.mark.parametrize("content", ["// a comment\n{}", "[]", '{"permissions": "all"}'])
def test_one_file_that_cannot_be_merged_leaves_all_unchanged(setup, tmp_path, content):
    file = tmp_path / ".claude/settings.json"
    write(file, content)
    assert f"{file}: cannot merge" in setup("claude", "--write", status=78)["error"]["message"]
    assert file.read_text() == content
    assert not (tmp_path / ".claude.json").exists()


@pytest.mark.parametrize(
    ("listed", "given", "count"),
    [
        ("--config --no-daemon", "resume", 1),
        ("--config", "resume", 0),
        ("--config --no-daemon", "--no-daemon", 1),
    ],
)
def test_codex_gets_only_options_that_it_knows_and_lacks(tmp_path, listed, given, count):
    write_script(tmp_path / "codex", f"echo {listed}")
    program = ["env", "A=1", str(tmp_path / "codex")]
    command = with_options([*program, given], ["tamq", "mcp"])
    assert command[:4] == [*program, '--config=mcp_servers.corral.command="tamq"']
    assert (command[-1], command.count("--no-daemon")) == (given, count)


def test_other_programs_get_no_options():
    assert with_options(["vim", "codex"], ["tamq", "mcp"]) == ["vim", "codex"]


@pytest.mark.parametrize(
    "ask", [lambda path, fields: Client(path).request(fields), control_socket.ask]
)
@pytest.mark.parametrize("call", ["__init__", "connect"])
@pytest.mark.parametrize(
    ("number", "said"), [(errno.EPERM, "sandbox.*tamq setup"), (errno.EACCES, "no permission")]
)
def test_a_sandbox_is_distinguished_from_file_permissions(
    monkeypatch, tmp_path, ask, call, number, said
):
    def refuse(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(socket, "socket", type("Refusing", (socket.socket,), {call: refuse}))
    with pytest.raises(CorralError, match=said):
        ask(tmp_path / "socket", {"op": "ping"})
