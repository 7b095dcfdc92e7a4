"""A stop ends the commands of a real adapter, and keeps its conversation."""

import contextlib
import json
import re
from pathlib import Path

import pytest

from corral.core.failures.kinds import Leftover
from corral.core.failures.texts import LEFTOVERS
from corral.local.servers.wait import until, until_true
from tests.agents.test_sandbox import open_shell
from tests.agents.test_turns import PATIENCE_S, call, runner_for, share_channels
from tests.contract.agents import AgentChannel, house_with
from tests.harness.agents.lab import (
    AGENTS,
    ENVIRONMENT,
    OTHER_AGENTS,
    AgentLab,
    home_files,
    write,
    write_script,
)

SLEEP = "RUN{{touch started; sleep 100; touch done}}"
SERVER = "RUN{{setsid nohup sleep 6001 >/dev/null 2>&1 </dev/null & sleep 1}} ESCALATE"


@pytest.fixture
def lab():
    with AgentLab() as started:
        yield started


@contextlib.asynccontextmanager
async def open_chat(lab, agent, **changes):
    settings = {"working_directory": str(lab.work), "permissions": "allow", **changes}
    async with house_with(runner_for(lab, agent) | settings, late_output=True) as house:
        share_channels(house.deployment, lab)
        await house.start()
        yield AgentChannel(house)


def is_running(lab, words):
    for pid in lab.processes():
        with contextlib.suppress(OSError):
            if words in Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " "):
                return True
    return False


async def stop(lab, chat, prompt):
    """Cancel the request once its command has started, and return the notice."""
    entry = await chat.send(prompt)
    await until_true((lab.work / "started").exists, PATIENCE_S, "the command")
    await chat.say(None, kind="cancel", cancels=entry)
    notice = await chat.reply(entry)
    assert notice.outcome == "cancelled"
    return notice.content.decode()


@pytest.mark.parametrize("agent", [*AGENTS, *OTHER_AGENTS])
async def test_a_stopped_command_leaves_no_file_and_the_history_stays(lab, agent):
    async with open_chat(lab, agent) as chat:
        assert await stop(lab, chat, f"WORD-first {SLEEP}") == "Cancelled."
        assert not is_running(lab, "sleep 100")
        recalled = (await chat.say("recall")).content
        # A stop restarts an agent if it has ended a helper that may be a server.
        is_lost = agent == "gemini-nixpkgs" and b"could not restore" in recalled  # a known limit
        assert recalled.endswith(b"remembered: nothing" if is_lost else b"remembered: first")
        assert not (lab.work / "done").exists()


@pytest.mark.parametrize("agent", AGENTS)
async def test_a_stop_lets_a_script_clean_up_and_spares_an_earlier_server(lab, agent):
    trap = "trap 'sleep 0.5; touch cleaned; exit' TERM"
    write_script(lab.work / "deploy.sh", trap, "touch started", "sleep 100", "touch done")
    async with open_chat(lab, agent) as chat:
        await chat.say(SERVER)
        assert is_running(lab, "sleep 6001")
        notice = await stop(lab, chat, "RUN{{./deploy.sh; touch done}}")
        assert notice == f"Cancelled.\n\n{LEFTOVERS[Leftover.EARLIER_RUN]}"
        assert (lab.work / "cleaned").exists()
        assert not is_running(lab, "deploy.sh")
        failed = await chat.say("HTTP400 ERROR{{Your credit balance is too low}}")
        assert LEFTOVERS[Leftover.KEPT].encode() in failed.content
        assert (await chat.say("SAY{{again}}")).content.endswith(b"again")
        assert is_running(lab, "sleep 6001")
        assert not (lab.work / "done").exists()


async def test_a_script_of_codex_does_not_go_on_to_its_next_command(lab):
    steps = ("touch started; sleep 100", "touch done")
    script = ";".join(f"await tools.exec_command({json.dumps({'cmd': one})})" for one in steps)
    async with open_chat(lab, "codex") as chat:
        await chat.say(SERVER)
        await stop(lab, chat, f"CALL{{{{exec {json.dumps(script)} }}}}")
        await chat.say("RUN{{sleep 3}}")
        assert not (lab.work / "done").exists()


def has_cancelled_reaction(lab):
    """Whether Claude has taken up a command's end, and was interrupted or ended there.

    The runner ends the program if it takes a hook's process for a command of the stopped task.
    """
    sessions = lab.root.glob("home-claude/.claude/projects/*/*.jsonl")
    pattern = rb'(?s)<task-notification>.*"dequeue"'
    if is_running(lab, "stream-json"):
        pattern += rb".*\[Request interrupted by user\]"
    return any(re.search(pattern, session.read_bytes()) for session in sessions)


@pytest.mark.parametrize("is_slow", [False, True], ids=["usual", "slow-hook"])
async def test_claude_does_not_restart_a_stopped_background_command(lab, is_slow):
    """Unless the runner's cancel comes first, its model finds a directive in the report."""
    if is_slow:
        hook = {"type": "command", "command": "! grep -q task-notification || sleep 600"}
        settings = {"hooks": {"UserPromptSubmit": [{"hooks": [hook]}]}}
        write(lab.work / ".claude/settings.json", json.dumps(settings))
    background = call("Bash", command="sleep 6002", run_in_background=True, description="AGAIN")
    async with open_chat(lab, "claude") as chat:
        again = background.replace("AGAIN", r"RUN\u007b\u007btouch done\u007d\u007d")
        await stop(lab, chat, f"{again} NEXT {SLEEP}")
        assert not is_running(lab, "sleep 6002")

        def has_reacted():
            return lab.prompts("RUN{{touch done}}") or has_cancelled_reaction(lab)

        await until_true(has_reacted, PATIENCE_S, "its reaction")
        assert b"hello" in (await chat.say("RUN{{sleep 3}} THEN{{hello}}")).content
        assert not (lab.work / "done").exists()


@pytest.mark.variant("flag")
@pytest.mark.parametrize("flag", ["--sandbox", "--no-sandbox"])
@pytest.mark.parametrize("agent", AGENTS)
def test_a_stop_in_the_room_leaves_no_file_and_keeps_the_history(lab, agent, flag):
    base = lab.home / "up"
    for name, content in home_files(str(lab.work)).items():
        write(base / "homes/scout" / name, content)
    shell = open_shell(lab)
    options = [f"--preset={agent}", "--permissions=allow", *(f"--env={n}" for n in ENVIRONMENT)]
    say = ("say", f"--dir={base}")
    with shell.up("--bridge", f"--dir={base}", flag, *options):
        shell.run(*say, SERVER)
        with shell.start(*say, f"WORD-first {SLEEP}") as request:
            until((lab.work / "started").exists, PATIENCE_S, "the command")
            with shell.start(*say, "!stop") as order:
                try:
                    notice, _ = request.communicate(timeout=PATIENCE_S)
                finally:
                    order.kill()
        assert re.search(rf"Canceled by \S+ {LEFTOVERS[Leftover.EARLIER_RUN]}", notice), notice
        assert not is_running(lab, "sleep 100")
        assert "remembered: first" in shell.run(*say, "recall").stdout
        assert is_running(lab, "sleep 6001")
    assert not (lab.work / "done").exists()
