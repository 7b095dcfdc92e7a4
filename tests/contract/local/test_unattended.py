"""A person leaves the real Claude or Codex alone with a task, in an account's encrypted chat.

The model is scripted, and the test stops and starts the deployment in place of systemd.
"""

import os
import re
import shlex
import time

import pytest

from corral.local.servers.wait import until
from tests.agents.test_turns import runner_for
from tests.contract.agents import lines
from tests.contract.local.kit import WAIT_S
from tests.contract.local.test_account import BOT, WHO, accept_chat, alice, bot, server, shell
from tests.harness.agents.lab import SUBSCRIPTION, AgentLab, write_script
from tests.harness.bridge.nio_person import shown
from tests.unit.local.service.test_service import RUNNING, STOPPED, SYSTEMCTL

__all__ = ["alice", "bot", "server", "shell"]
QUESTION = "Run this?"


class EncryptedRoom:
    def __init__(self, person, room):
        self.person, self.room, self.position = person, room, 0

    async def say(self, text, **options):
        self.position = len(self.person.messages(self.room, BOT))
        await self.person.say(self.room, text, **options)

    async def sees(self, text):
        """Wait for this text in the agent's messages since the person last wrote."""

        def find():
            new = self.person.messages(self.room, BOT)[self.position :]
            return next((one for one in new if text in shown(one)["body"]), None)

        return await self.person.until(find, repr(text), WAIT_S)

    async def answer(self, text):
        question = await self.sees(QUESTION)
        await self.say(text, reply_to=question["event_id"])


def script(*commands, then):
    calls = " NEXT ".join("RUN{{" + command + "}} ESCALATE" for command in commands)
    return calls + " THEN{{" + then + "}}"


def install_service(shell, server, lab, agent):
    """Return the deployment's directory. The preset finds its program on the PATH."""
    enter, env, *words = runner_for(lab, agent)["command"]
    command = shlex.join([enter, env, *SUBSCRIPTION, *words])
    write_script(shell.folder / words[-1], f"exec {command}")
    write_script(shell.folder / "systemctl", SYSTEMCTL)
    shell.env["PATH"] = f"{shell.folder}{os.pathsep}{shell.env['PATH']}"
    shell.env["XDG_CONFIG_HOME"] = str(shell.folder)
    (shell.folder / "systemctl.state").write_text(STOPPED)
    flags = (*WHO, "--password-file", "password", "--homeserver", server.url, "--preset", agent)
    shell.run("service", "install", *flags, status=1)
    (shell.folder / "systemctl.state").write_text(RUNNING)
    directory = shell.deployment(*WHO)
    (directory / "usage.txt").touch()
    return str(directory)


async def run_long_task(chat, calls):
    repeated, other = (f"echo {word} | tee -a {calls}" for word in ("test", "build"))
    await chat.say(script(*[repeated] * 10, other, *[repeated] * 9, then="all twenty ran"))
    await chat.answer("yes every time")
    question = await chat.sees(QUESTION)
    assert other in shown(question)["body"]
    await chat.say("wait, what does that do? SAY{{it builds}}")
    await chat.sees("Not approved yet")
    assert lines(calls) == ["test"] * 10
    await chat.say("yes, go ahead", reply_to=question["event_id"])
    await chat.sees("all twenty ran")
    await chat.sees("it builds")
    assert lines(calls) == ["test"] * 10 + ["build"] + ["test"] * 9


async def restart_in_mid_turn(chat, shell, lab):
    await chat.say("HOLD{{restart}} SAY{{finished in time}}")
    progress = await chat.sees("reported nothing")
    assert shown(progress)["msgtype"] == "m.notice"
    with shell.start("service", "restart") as restart:
        assert any("waiting up to" in line for line in restart.stderr)
        await chat.say("SAY{{queued meanwhile}}")
        lab.release("restart")
        assert restart.wait(WAIT_S) == 0
    assert not lab.prompts("queued meanwhile")


async def kill_in_mid_turn(chat, shell, lab):
    done, begun = lab.root / "done", lab.root / "begun"
    commands = f"touch {done}", f"touch {begun}; tail -f {begun}"
    await chat.say(script(*commands, "touch never", then="not reached"))
    await chat.answer("yes")
    await chat.answer("yes")
    until(begun.exists, WAIT_S, "the second command")
    shell.kill("runner")
    notice = shown(await chat.sees("There may be more"))["body"]
    assert re.search(f"Finished: .*{done}.*Started, result unknown: .*{begun}", notice)
    assert "never" not in notice


async def retry_after_usage_limit(chat, lab):
    with lab.usage_limit(time.time() + 7200):
        # The confirmation quotes the start of the request, which must not pass for the reply.
        await chat.say("Go on. " * 15 + "SAY{{after the limit}}")
        notice = shown(await chat.sees("usage limit"))["body"]
    await chat.say(re.search(r"!retry at [\d :-]+[\w/]+", notice)[0])
    await chat.sees("will run again")
    await chat.say("!retry in 1 minute")
    await chat.sees("after the limit")


@pytest.mark.timeout(900)
@pytest.mark.parametrize("agent", ["claude", "codex"])
async def test_a_task_survives_the_persons_absence(shell, server, bot, alice, agent):
    with AgentLab(share=[shell.folder]) as lab:
        directory = install_service(shell, server, lab, agent)
        with shell.up("--dir", directory):
            chat = EncryptedRoom(alice, await accept_chat(alice))
            assert alice.client.rooms[chat.room].encrypted
            await run_long_task(chat, lab.root / "calls")
            await restart_in_mid_turn(chat, shell, lab)
        with shell.up("--dir", directory):
            await chat.sees("finished in time")
            await chat.sees("queued meanwhile")
            await kill_in_mid_turn(chat, shell, lab)
            await retry_after_usage_limit(chat, lab)
