"""What reaches the owner's terminal from an agent, and which sessions `corral handoff` finds."""

import json
import os
import re
import shlex
import sys
import tomllib
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from corral.core.errors import UsageError
from corral.local.config import advice
from corral.local.desk import handoff, resume
from corral.local.desk.screen_filter import ScreenFilter
from corral.local.locating import lookup
from corral.local.stack import lifecycle, location
from corral.runner.vendors.claude import Claude
from corral.runner.vendors.codex import Codex
from tests.harness.agents.lab import write
from tests.harness.agents.window import Window

DRAWING = ("é漢\r\n", "\x1b[1;38:2::1:2:3m", "\x1b[?1049h", "\x1b[>1u", "\x1b7", "\x1b]11;?\x1b\\")
REACHING_OUT = ("\x1b]52;c;cm0K\x07", "\x1b]2;rm\x1b\\", "\x1b[21t", "\x1bP$qrm\x1b\\", "\x9d\x05")
TYPIST = r"""
import contextlib, fcntl, os, termios
for target in (0, os.open("/dev/tty", os.O_RDWR)):
    with contextlib.suppress(OSError):
        for byte in b"typed":
            fcntl.ioctl(target, termios.TIOCSTI, bytes([byte]))
os.write(1, b"%d columns\x1b]2;title\x07\x1b[21t\x1b[c\x1b[6n" % os.get_terminal_size().columns)
"""


@given(st.lists(st.sampled_from(DRAWING + REACHING_OUT)), st.integers(1, 9))
def test_only_drawing_passes_however_the_output_is_split(parts, size):
    output = "".join(parts).encode()
    screen = ScreenFilter()
    shown = b"".join(screen.feed(output[at : at + size]) for at in range(0, len(output), size))
    assert shown.decode() == "".join(part for part in parts if part in DRAWING)


@pytest.mark.parametrize(
    "output", [b"\x1b\x1b[21t[21t", b"\x1b[2\x051t", b"\x1b]52;" + b"a" * 10**5]
)
def test_no_sequence_is_joined_from_the_rest_of_others(output):
    screen = ScreenFilter()
    assert b"\x1b" not in screen.feed(output) + screen.feed(b"\x07")


def test_a_program_cannot_type_into_the_shell(tmp_path):
    code = (
        "import sys; from corral.local.desk import relay, screen_filter; "
        "relay.run_program(sys.argv[1:], {}, '/', screen_filter.ScreenFilter().feed)"
    )
    relayed = shlex.join([sys.executable, "-c", code, sys.executable, "-c", TYPIST])
    script = f'{relayed}; echo ready; read -r line; echo "got ${{#line}}."'
    with Window(["sh", "-c", script], tmp_path, os.environ) as window:
        assert "120 columns" in window.shows("ready")
        window.press("Enter")
        assert "got 0." in window.shows("got")


@pytest.mark.parametrize("command", [handoff, resume])
def test_an_agent_cannot_run_the_commands(command, monkeypatch, capsys):
    monkeypatch.setenv("CORRAL_AGENT", "scout")
    assert command.main(["--list"]) == 64
    assert "owner" in capsys.readouterr().err


def test_claudes_sessions_are_those_of_the_folder_itself(tmp_path):
    stored = tmp_path / "projects" / str(tmp_path / "a-b").replace("/", "-")
    for name, session_id in (("a_b", "aaaaaaaa"), ("a-b", "bbbbbbbb")):
        (tmp_path / name).mkdir()
        entries = [
            {"type": "user", "cwd": str(tmp_path / name), "message": {"content": text}}
            for text in ("<command-name>/model", [{"text": "a note"}, {"text": "fix it"}])
        ]
        write(stored / f"{session_id}.jsonl", "\n".join(["[", *map(json.dumps, entries), '{"cut']))
    os.mkfifo(stored / "cccccccc.jsonl")
    (found,) = Claude().list_sessions(tmp_path, tmp_path / "a_b")
    assert (found.id, Claude().read_title(found.path)) == ("aaaaaaaa", "fix it")


def test_a_codex_fork_brings_its_parents_and_nothing_else(tmp_path):
    for name, parent in (("a", "b"), ("b", "c"), ("c", "*"), ("d", "a")):
        header = {"payload": {"id": name * 8, "history_base": {"thread_id": parent * 8}}}
        write(tmp_path / f"sessions/2026/01/02/rollout-x-{name * 8}.jsonl", header)
    assert [path.stem[-1] for path in Codex().list_session_files(tmp_path, "a" * 8)] == list("abc")


def test_a_codex_fork_is_listed_under_its_first_title(tmp_path):
    files = [tmp_path / "fork", tmp_path / "parent"]
    for file in files:
        write(file, {"payload": {"type": "user_message", "message": file.name}})
    chat = resume.Conversation(mock.Mock(agent="scout"), Codex(), "id", files[0], "", None, files)
    assert chat.format_row().endswith("parent  last: fork")


def test_a_setting_is_printed_for_pasting_and_only_if_there_is_a_session(
    tmp_path, monkeypatch, capsys
):
    described = {"vendor": "codex", "channels": tmp_path}
    runner = mock.Mock(deployment=tmp_path, agent="scout")
    for vendor in (Claude, Codex):
        monkeypatch.delenv(vendor.session_variable, raising=False)
    runner.ask.side_effect = [described, described, {"project": "a", "path": "x"}]
    write(tmp_path / "corral.toml", "")
    monkeypatch.setattr(handoff.runners, "find_runners", lambda *_: [runner])
    monkeypatch.setenv("CODEX_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    assert handoff.main([]) == 64
    assert "has no session" in capsys.readouterr().err
    header = {"payload": {"id": "a" * 8, "cwd": str(tmp_path)}}
    write(tmp_path / "sessions/2026/01/02/rollout-x.jsonl", header)
    assert handoff.main([]) == 64
    warning, _, setting = capsys.readouterr().err.partition("Corral:")
    assert "everybody who may use scout" in warning
    printed = tomllib.loads(setting)
    assert printed["agents"]["scout"]["projects"]["a"]["path"] == "x"


@pytest.mark.parametrize("name", ["old", "new"])
@pytest.mark.parametrize(
    "text",
    [
        "[agents.scout]\n",
        '[agents.scout]\nprojects = {old = {path = "/a"}}  # mine\n\n[bridge]\n',
        '[agents.scout]\nprojects.old = {path = "/a"}\n',
        '[agents.scout.projects.old]\npath = "/a"\ncopy_ignored = [".env"]\n',
        'agents = {scout = {preset = "codex"}}',
    ],
)
def test_advice_works_for_the_file_that_it_names(tmp_path, text, name):
    write(file := tmp_path / "corral.toml", text)
    project = {"path": '/9 "Läden"\x1b', "checkout": "shared"}
    hint = advice.describe_change(file, ("agents", "scout", "projects", name), project)
    step, _, pasted = hint.replace(str(file), "").partition("\n\n")
    lines = text.splitlines()
    numbers = [int(number) for number in re.findall(r"\d+", step)] or [len(lines)]
    start = numbers[0] - 1 if "replace" in step else numbers[0]
    lines[start : numbers[-1]] = [pasted]
    wanted = tomllib.loads(text)
    wanted["agents"]["scout"].setdefault("projects", {})[name] = project
    assert tomllib.loads("\n".join(lines)) == wanted


@pytest.mark.parametrize(
    ("added", "found"),
    [
        ({"type": "assistant", "parentUuid": "own"}, (True, "")),
        ({"type": "assistant", "parentUuid": "first"}, (True, "own")),
        ({"type": "user", "parentUuid": "first"}, (False, "own")),
        ({"type": "last-prompt", "leafUuid": "first"}, (False, "own")),
        ({"type": "last-prompt", "leafUuid": "own"}, None),
        ({"type": "assistant", "parentUuid": "own", "forkedFrom": {}}, None),
    ],
)
def test_a_terminals_branch_of_a_claude_session_is_found(tmp_path, added, found):
    entries = [
        {"type": "assistant", "uuid": "first", "entrypoint": "cli"},
        {"type": "assistant", "uuid": "own", "parentUuid": "first", "entrypoint": "sdk-ts"},
        {"uuid": "added", "entrypoint": "cli", **added},
    ]
    write(tmp_path / "session", "\n".join(map(json.dumps, entries)))
    visit = Claude().find_visit(tmp_path / "session")
    assert (visit and visit[:2]) == found


@pytest.mark.parametrize("writer", ["cli", "sdk-ts"])
@pytest.mark.parametrize("last_type", ["assistant", "attachment"])
def test_a_large_last_entry_does_not_hide_a_terminals_turn(tmp_path, writer, last_type):
    entries = [
        {"type": "user", "entrypoint": writer},
        {"type": last_type, "entrypoint": writer, "message": "x" * 100_000},
    ]
    write(tmp_path / "session", "\n".join(map(json.dumps, entries)))
    assert Claude().ends_in_terminal(tmp_path / "session") == (writer == "cli")


def test_a_handoff_finds_the_deployment_of_a_folder_above_but_no_planted_one(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(lookup, "find_service", lambda: None)
    write(tmp_path / "shop/src/.corral/up/env", "")
    (tmp_path / "shop/src/deep").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    deployment = location.default_directory(location.UP)
    monkeypatch.chdir("src/deep")
    with pytest.raises(UsageError, match="--dir"):
        lookup.find_deployment(None, lookup.Purpose.HAND_OFF)
    write(deployment / "env", "")
    assert lookup.find_deployment(None, lookup.Purpose.HAND_OFF) == deployment
    monkeypatch.chdir(tmp_path)  # as in a shared project
    with lifecycle.locked(deployment):
        assert lookup.find_deployment(None, lookup.Purpose.HAND_OFF) == deployment


@pytest.mark.suite("ci")
def test_a_program_that_suspends_itself_goes_on(tmp_path):
    code = "import sys; from corral.local.desk import relay; "
    code += "relay.run_program(sys.argv[1:], {}, '/', bytes)"
    script = "stty raw; echo ready; head -c1; stty sane; kill -STOP $$; echo woken"
    program = ["/bin/sh", "-c", script]
    with Window([sys.executable, "-c", code, *program], tmp_path, os.environ) as window:
        window.shows("ready")
        window.press("Enter")
        assert "woken" in window.shows("exited with")


@pytest.mark.parametrize(("last", "offered"), [("src", "."), ("fix", "fix")])
def test_a_session_that_entered_a_worktree_is_offered_there(tmp_path, monkeypatch, last, offered):
    monkeypatch.setenv("CLAUDE_CONFIG_DIR", str(tmp_path))
    write(tmp_path / "fix/.git", "gitdir: ../.git/worktrees/fix")
    write(file := tmp_path / "projects/a/id.jsonl", {"cwd": str(tmp_path / last)})
    session = handoff.Session(mock.Mock(), Claude(), "id", file, place="", folder=tmp_path)
    assert session.find_current_folder() == tmp_path / offered
