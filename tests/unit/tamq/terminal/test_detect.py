"""The profile is detected behind launchers and wrapper scripts."""

import subprocess

import pytest

from corral.tamq.terminal import detect, profiles
from tests.harness.agents.lab import write_script


@pytest.mark.parametrize(
    ("command", "position", "profile"),
    [
        ("codex resume", 0, "codex"),
        ("codex -u", 0, "codex"),
        ("node /usr/lib/node_modules/.bin/codex", 1, "codex"),
        ("node --no-warnings /x/@google/gemini-cli/dist/index.js", 2, "gemini"),
        ("npx -y @anthropic-ai/claude-code@latest", 2, "claude-code"),
        ("env -u TMUX A=1 opencode", 4, "opencode"),
        ("node /src/codex/server.js", 1, "plain"),
        ("npx @openai/codex-tools", 1, "plain"),
        ("less claude", 0, "plain"),
        ("env bash", 1, "shell"),
        ("node", 0, "plain"),
    ],
)
def test_the_program_in_a_command(command, position, profile):
    assert detect.in_command(command.split()) == (position, profile)


@pytest.mark.parametrize(("option", "outlives"), [("", True), ("--no-daemon", False)])
def test_an_agent_below_a_wrapper_script(tmp_path, option, outlives):
    write_script(tmp_path / "codex", "echo started; read")
    argv = ["sh", "-c", f"./codex {option}; true"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(argv, cwd=tmp_path, process_group=0, **pipes) as job:
        job.stdout.readline()
        assert detect.of_process(job.pid) == "codex"
        assert detect.outlives_terminal(job.pid) is outlives


def test_an_operators_gemini_profile_replaces_the_built_in_one(tmp_path):
    file = tmp_path / "profiles.toml"
    file.write_text('[gemini]\nlayout = "line"\nprompt = ">"')
    assert profiles.load(file)["gemini"].layout == "line"
