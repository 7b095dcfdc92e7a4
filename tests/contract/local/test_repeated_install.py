"""The README's service command, with a stub for `systemctl` and the scripted agent as Claude."""

import asyncio
import re
import shlex
from pathlib import Path

import pytest

from corral.local.stack import unit_file
from tests.contract.agents import SCRIPTED_AGENT, scripted
from tests.contract.local.kit import Shell
from tests.contract.local.test_account import accept_chat, alice, ask, bot, server  # noqa: F401
from tests.harness.bridge.account_stack import ALICE, BOT_PASSWORD

README = Path(__file__).parents[3] / "README.md"


@pytest.mark.timeout(600)
async def test_the_command_keeps_an_edit_and_the_agent_answers(reachable, server, bot, alice):  # noqa: F811
    home, work = reachable / "home", reachable / "home/agent"
    # Corral takes none of its own programs from a folder that the sandbox can write.
    for program, script in {
        reachable / "bin/systemctl": "printf '%s=off\\n' ActiveState SubState UnitFileState",
        work / "bin/claude-agent-acp": f"exec {shlex.join(scripted(work)['command'])}",
    }.items():
        program.parent.mkdir(parents=True)
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)
    (home / "password").write_text(BOT_PASSWORD)
    shell = Shell(work)
    shell.env |= dict.fromkeys(("HOME", "XDG_CONFIG_HOME"), str(home))
    shell.env |= {"XDG_STATE_HOME": str(reachable / "s"), "ANTHROPIC_API_KEY": "dummy"}
    shell.env["PATH"] = f"{reachable}/bin:{work}/bin:{shell.env['PATH']}"
    (line,) = re.findall(r"(?m)^corral (service install .*)", README.read_text())
    words = shlex.split(
        line.replace("@me:example.org", ALICE).replace("example.org", "corral.test")
    )

    login = ("--password-file", "~/password", "--homeserver", server.url)
    readable = f"--sandbox-readable={SCRIPTED_AGENT}"
    shell.run(*words, *login, readable, status=1)  # the stub starts nothing
    (file,) = shell.glob("corral.toml")
    edited = file.read_text() + 'permissions = "deny"  # mine\n'
    file.write_text(edited)
    del shell.env["ANTHROPIC_API_KEY"]
    shell.run(*words, status=1)
    assert file.read_text() == edited

    shell.env |= await asyncio.to_thread(unit_file.read_variables, file.parent)
    with shell.up("--dir", str(file.parent)):
        await ask(alice, await accept_chat(alice), "run purge", "denied purge")
