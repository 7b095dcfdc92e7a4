"""`tamq setup`, the options that `tamq run` adds, and the error inside a sandbox."""

import errno
import json
import os
import socket
import tomllib
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from corral.core import control_socket
from corral.core.errors import CorralError
from corral.tamq.agents.setup import FRAGMENTS, with_options
from corral.tamq.cli import doctor
from corral.tamq.cli.connect import Target
from corral.tamq.client import Client
from corral.tamq.main import cli
from tests.harness.agents.lab import write, write_script

# What `tamq setup --write` saved up to release 0.10, and the user's own rule.
WIDE_RULES = {
    "claude": (
        ".claude/settings.json",
        '{"permissions": {"allow": ["Bash(tamq ack:*)", "Bash(cowboy reply:*)", "Bash(own)"]}}',
    ),
    "codex": (
        ".codex/rules/corral.rules",
        (
            'prefix_rule(pattern=["tamq", "ack"], decision="allow")\n'
            'prefix_rule(pattern=["cowboy", "reply"], decision="allow")\n'
            'prefix_rule(pattern=["own"], decision="allow")\n'
        ),
    ),
    "gemini": (
        ".gemini/policies/corral.toml",
        (
            '# own\n[[rule]]\ndecision = "allow"\npriority = 100\nmcpName = "corral"\n'
            'toolName = ["ack", "reply", "history"]\n[[rule]]\ndecision = "allow"\npriority = 100\n'
            'toolName = "run_shell_command"\ncommandPrefix = ["tamq ack", "cowboy reply"]\n'
        ),
    ),
}


@pytest.fixture
def setup(tmp_path, monkeypatch):
    for name in ("CODEX_HOME", "CLAUDE_CONFIG_DIR", "GEMINI_CLI_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    runner = CliRunner()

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


@pytest.mark.parametrize("agent", FRAGMENTS)
def test_setup_approves_the_reply_tool_but_not_the_command(setup, agent):
    text = "".join(setup(agent)["files"].values())
    assert "reply" in text
    assert "cowboy" not in text


def test_run_approves_the_reply_tool_but_not_the_command(tmp_path):
    write_script(tmp_path / "claude", "echo --allowedTools")
    _, option = with_options([str(tmp_path / "claude")], ["tamq", "mcp"])
    rules = "mcp__corral__ack,mcp__corral__reply,mcp__corral__history,Bash(tamq ack:*)"
    assert option == f"--allowedTools={rules}"


def check_approvals(folder):
    results = doctor.run(Target(folder / "absent.sock", None))
    return next(result for result in results if result["check"] == "approvals")


@pytest.mark.parametrize("agent", WIDE_RULES)
def test_the_doctor_names_a_wide_rule_and_setup_removes_it(setup, tmp_path, agent):
    name, text = WIDE_RULES[agent]
    write(tmp_path / name, text)
    finding = check_approvals(tmp_path)
    assert (finding["level"], finding["code"]) == ("warning", "reply_rule_wide")
    assert f"{tmp_path / name} has " in finding["text"]
    assert f"'tamq setup {agent} --write'" in finding["text"]
    setup(agent, "--write")
    after = (tmp_path / name).read_text()
    assert (after.count("cowboy"), after.count("tamq"), after.count("own")) == (0, 1, 1)
    assert check_approvals(tmp_path)["level"] == "ok"


def test_roots_doctor_reads_the_rules_of_the_sockets_owner(setup, tmp_path, monkeypatch):
    name, text = WIDE_RULES["codex"]
    write(tmp_path / "alice" / name, text)
    monkeypatch.setattr(doctor, "os", Mock(geteuid=Mock(side_effect=[0, 1000, 1000])))
    monkeypatch.setattr(doctor.pwd, "getpwuid", {1000: Mock(pw_dir=f"{tmp_path}/alice")}.get)
    assert f"{tmp_path}/alice/{name}" in check_approvals(tmp_path)["text"]


def test_a_rule_against_the_command_is_not_wide(setup, tmp_path):
    file = tmp_path / ".claude/settings.json"
    write(file, {"permissions": {"deny": ["Bash(cowboy reply:*)"]}})
    assert check_approvals(tmp_path)["level"] == "ok"
    setup("claude", "--write")
    assert json.loads(file.read_text())["permissions"]["deny"] == ["Bash(cowboy reply:*)"]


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
