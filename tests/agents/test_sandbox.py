"""An ordinary user runs each preset with `--sandbox`. All of Corral is inside the agents' lab."""

import os
import subprocess
import sys
import termios

import pytest

from corral.local.servers.wait import until
from corral.local.stack.topology import IMPORT_ROOT
from tests.agents.test_turns import MCP_SERVER, call
from tests.contract.local.kit import WAIT_S, Shell
from tests.harness.agents.lab import AGENTS, ENVIRONMENT, AgentLab, home_files, write, write_script

NOBODY = 65_534
# The lab has no network, so a login ends at its link, its menu or its first request.
LOGIN_SIGNS = {
    "claude": "oauth/authorize",
    "codex": "deviceauth",
    "gemini": "Google",
    "opencode": "Select provider",
}


def open_shell(lab, *wrapper):
    user = []
    if os.geteuid() == 0:
        subprocess.run(["chown", "-R", f"{NOBODY}:{NOBODY}", lab.root], check=True)
        user = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    python = [*wrapper, "env", f"PYTHONPATH={IMPORT_ROOT}", sys.executable, "-P"]
    return Shell(lab.work, program=lab.command(*user, *python, "-m", "corral.main"))


@pytest.mark.parametrize("agent", AGENTS)
def test_a_preset_answers_and_runs_a_command_but_cannot_read_the_home(agent):
    with AgentLab() as lab:
        base = lab.home / "up"
        for name, content in home_files(str(lab.work)).items():
            write(base / "homes/scout" / name, content)
        write(lab.home / "key", "WORD-private")
        write(lab.work / "look", f"cat {lab.home}/key >seen; echo looked >>seen")
        shell = open_shell(lab)
        options = [f"--preset={agent}", "--permissions=allow", *(f"--env={n}" for n in ENVIRONMENT)]
        for flag, seen in (("--sandbox", "looked\n"), ("--no-sandbox", "WORD-privatelooked\n")):
            with shell.up(f"--dir={base}", flag, *options):
                said = shell.run("say", f"--dir={base}", "/clear RUN{{sh look}} THEN{{finished}}")
            assert "finished" in said.stdout
            assert (lab.work / "seen").read_text() == seen


def test_codex_with_a_key_uses_an_mcp_server_and_its_secret_from_the_home():
    with AgentLab() as lab:
        base = lab.home / "up"
        config = ".codex/config.toml"
        write(base / "homes/scout" / config, home_files(str(lab.work))[config])
        write(lab.home / "keys", "OPENAI_API_KEY=dummy-key\nSCRIPTED_API_KEY=dummy-key\n")
        write(lab.home / "vault", "value-in-the-vault\n")
        write(script := lab.home / "server.py", MCP_SERVER)
        server = {"command": "python3", "args": [str(script)], "env_files": {"VAULT": "vault"}}
        write(lab.home / "mcp.json", {"vault": server})
        shell = open_shell(lab)
        options = ["--permissions=allow", "--env-file=~/keys", "--mcp-config=~/mcp.json"]

        def peek():  # Codex does not wait for a server to start
            said = shell.run("say", f"--dir={base}", call("peek")).stdout
            return "no tool" not in said and said

        with shell.up(f"--dir={base}", "--sandbox", "--preset=codex", *options):
            assert "peeked [redacted]" in until(peek, WAIT_S, "the MCP tool")


@pytest.mark.parametrize("agent", AGENTS)
async def test_the_login_command_starts_the_presets_own_login(agent):
    with AgentLab() as lab:
        shell = open_shell(lab)
        with shell.up("redis", "--sandbox", f"--preset={agent}"):
            assert "--login" in shell.printed
        async with shell.terminal("sandbox", "--login") as terminal:
            termios.tcsetwinsize(terminal.descriptor, (40, 120))
            assert "bwrap:" not in await terminal.shows(LOGIN_SIGNS[agent])


@pytest.mark.parametrize("agent", ["claude", "codex"])
def test_a_preset_runs_a_tool_from_the_home(agent):
    with AgentLab() as lab:
        base = lab.home / "up"
        for name, content in home_files(str(lab.work)).items():
            write(base / "homes/scout" / name, content)
        write_script(lab.home / ".local/bin/mine", "echo ran >seen")
        shell = open_shell(lab, "sh", "-c", 'PATH=$HOME/.local/bin:$PATH exec "$@"', "sh")
        options = [f"--preset={agent}", "--permissions=allow", *(f"--env={n}" for n in ENVIRONMENT)]
        with shell.up(f"--dir={base}", "--sandbox", "--sandbox-tools", *options):
            shell.run("say", f"--dir={base}", "RUN{{mine}} THEN{{finished}}")
        assert (lab.work / "seen").read_text() == "ran\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("flag", ["--no-sandbox", "--sandbox"])
def test_codex_keeps_its_path_in_a_login_shell_of_nixos(flag):
    marker = "__NIXOS_SET_ENVIRONMENT_DONE"
    with AgentLab() as lab:
        base = lab.home / "up"
        for name, content in home_files(str(lab.work)).items():
            write(base / "homes/scout" / name, content)
        (lab.home / ".profile").unlink()
        profile = lab.root / "profile"
        write(profile, f'[ -n "${marker}" ] || PATH=/usr/bin')
        subprocess.run(lab.command("mount", "-n", "--bind", profile, "/etc/profile"), check=True)
        shell = open_shell(lab, "env", f"{marker}=1")
        options = ["--preset=codex", "--permissions=allow", *(f"--env={n}" for n in ENVIRONMENT)]
        with shell.up(f"--dir={base}", flag, *options):
            shell.run("say", f"--dir={base}", "RUN{{printenv PATH >seen}} THEN{{finished}}")
        assert f"{lab.root}/bin" in (lab.work / "seen").read_text()
