"""Codex's commands are shown as the model wrote them, with the reason of exactly that call."""

import json

import pytest

from corral.runner.vendors.codex import Codex
from corral.runner.vendors.codex_calls import find_arguments

MAKE = 'await tools.exec_command({cmd: "make", justification: "It builds."});'


def call(source, call_id="a"):
    return {"type": "custom_tool_call", "call_id": call_id, "input": source}


@pytest.mark.parametrize(
    ("items", "reason"),
    [
        ([call(MAKE)], "It builds."),
        ([call("x({cmd: 'ls', justification: 'No.'});" + MAKE)], "It builds."),
        ([call("x({\n  justification: `a {b}`,\n  cmd: 'make',\n  tty: true,\n})")], "a {b}"),
        ([{"type": "function_call", "arguments": '{"cmd":"make","justification":"\\u00e9"}'}], "é"),
        ([call(MAKE), {"type": "custom_tool_call_output", "call_id": "a", "output": ""}], None),
        ([call(MAKE), call(MAKE.replace("builds", "differs"), "b")], None),
        ([call(MAKE.replace('"make"', '"make" + target'))], None),
        ([call(MAKE.replace('"It builds."', "`${why}`"))], None),
        ([call('{"' * 50_000)], None),
    ],
)
def test_only_literal_arguments_of_the_open_call_are_read(tmp_path, items, reason):
    path = tmp_path / "rollout.jsonl"
    path.write_text("".join(json.dumps({"payload": item}) + "\n" for item in items))
    assert find_arguments(path, "make").get("justification") == reason


def translate(command, title="Run"):
    """Return the command and title, which must be the same in an update and in an approval."""
    given = {"title": title, "rawInput": {"command": command, "cwd": "/work"}}
    update = Codex().translate_update(given)
    assert Codex().complete_tool_call(given) == update
    assert update["rawInput"]["cwd"] == "/work"
    return update["rawInput"]["command"], update["title"]


@pytest.mark.parametrize(
    ("command", "script"),
    [
        ("/bin/bash -lc './job slow'", "./job slow"),
        ("/usr/bin/zsh -c make", "make"),
        ("/run/current-system/sw/bin/bash -lc 'a\nb'", "a\nb"),
        ("/nix/store/a-bash/bin/sh -c make", "make"),
        (r"""/bin/bash -lc "echo 'a' \"\\n"'$HOME"'""", r'''echo 'a' "\n$HOME"'''),
    ],
)
def test_a_command_is_shown_without_the_systems_shell(monkeypatch, command, script):
    monkeypatch.setenv("PATH", "/nix/store/a-bash/bin")
    assert translate(command) == (script, "Run")
    assert translate(command, title=command.split(" ", 2)[2]) == (script, script)


@pytest.mark.parametrize(
    "command",
    [
        "/srv/bash -lc make",
        "/bin/../srv/bash -lc make",
        "./bash -lc make",
        "bash -lc make",
        "/bin/python -c make",
        "/bin/bash -ic make",
        "/bin/bash -lc ''",
        "/bin/bash -lc ' '",
        "/bin/bash -lc 'make $1' a b",
        "/bin/bash -lc 'make #';reboot",
        "/bin/bash -lc 'make #'\nreboot",
        '/bin/bash -lc "make #$(reboot)"',
        "/bin/bash -lc 'make",
        ["make"],
    ],
)
def test_any_other_command_is_shown_whole(monkeypatch, command):
    monkeypatch.setenv("PATH", ".:")
    assert translate(command) == (command, "Run")
