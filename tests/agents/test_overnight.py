"""The how-to's night: one message in an encrypted room becomes a pushed branch, and nobody helps.

An ordinary user runs Corral in the lab, with `corral up` for the service. Waits are cut short.
"""

import json
import os
import re
import shlex
import signal
import subprocess
import time
from types import SimpleNamespace

import pytest

from corral.bridge.ledger.database import Target
from corral.local.servers.postgres import PostgresServer, choose_postgres
from corral.runner.supervision import processes
from tests.agents.test_isolation import KEY, lab, list_options
from tests.agents.test_private_home import run_script, set_up_account, start_sshd
from tests.agents.test_sandbox import open_shell
from tests.agents.test_work import call
from tests.contract.agents import lines
from tests.contract.conftest import reachable
from tests.contract.local.test_account import BOT, accept_chat, alice, bot, server
from tests.crash.test_chain_continuations import make_due
from tests.harness.agents.lab import write, write_script
from tests.harness.bridge.account_stack import ALICE, BOT_PASSWORD
from tests.harness.bridge.nio_person import shown
from tests.lint.repository import ROOT

__all__ = ["alice", "bot", "lab", "reachable", "server"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
TUTORIAL = ROOT / "docs/tutorial/first-pull-request.md"
WAIT_S = 120
STEP = """echo $1 >>steps
case $1 in
push) git add steps && git commit -qm night && git push origin HEAD:night ;;
*) until test -e $1.go; do sleep 0.2; done ;;
esac"""


def read_options(agent):
    """Return the tutorial's options, up to the key and the token."""
    page = TUTORIAL.read_text().replace("\\\n", "")
    line = re.search(r"corral service install (.*) --env-file", page)[1].replace("claude", agent)
    return shlex.split(line.replace("@bot:example.org", BOT).replace("@me:example.org", ALICE))


def compose_task(agent):
    background = call("Bash", command="./step suite", run_in_background=True)
    if agent == "codex":
        background = call("exec_command", cmd="./step suite", yield_time_ms=500)
    steps = ["RUN{{./step write}}", "RUN{{./step fix}}", background, "RUN{{./step lint}}"]
    steps.append("HOLD{{killed}} RUN{{./step push}} ESCALATE")
    return " NEXT ".join(steps) + " THEN{{I have pushed.}} REVIEW{{allow}} RESUME"


def prepare_machine(lab, server):
    """Return the user's shell. The homeserver is on the lab's port 8008."""
    write_script(lab.work / "step", STEP)
    write(lab.home / "password", BOT_PASSWORD)
    shell = open_shell(lab)
    set_up_account(lab)
    start_sshd(lab, "host")
    commit = f"cd {lab.work}; git add .; git commit -qm start; git push -qu origin HEAD"
    run_script(lab, f"{commit}; mkdir ~/src; mv {lab.work} ~/src; mkdir {lab.work}")
    relay_server(lab, server.url, 8008)
    return shell


def relay_server(lab, url, port):
    link = lab.root / f"{port}.sock"
    outside = ["socat", f"UNIX-LISTEN:{link},fork", url.replace("http://", "TCP:")]
    inside = lab.command("socat", f"TCP-LISTEN:{port},fork,bind=127.0.0.1", f"UNIX:{link}")
    for relay in (outside, inside):
        lab.callback(lab.enter_context(subprocess.Popen(relay, cwd="/")).kill)


def give_rights(lab, shell, base):
    public = shell.run("sandbox", f"--dir={base}", "--ssh-key").stdout
    write(lab.home / ".ssh/authorized_keys", public)
    assert (
        "All passed" in shell.run("sandbox", f"--dir={base}", "--project=shop", "--", "ls").stdout
    )
    allow_steps(shell, base)


def allow_steps(shell, base, *options):
    """Claude's review is a part of Anthropic's API, which the scripted model lacks."""
    rule = json.dumps({"permissions": {"allow": ["Bash(./step:*)"]}})
    script = f"mkdir -p ~/.claude; echo '{rule}' >~/.claude/settings.json"
    shell.run("sandbox", f"--dir={base}", *options, "--", "sh", "-c", script)


async def skip_wait(base):
    dsn = PostgresServer(base / "pg", choose_postgres(base / "pg")).dsn("bridge")
    await make_due(SimpleNamespace(ledger=Target(dsn)))


def kill_everything(top):
    table = processes.read_table()
    below = [one for one in table.values() if table[top] in processes.list_ancestors(one, table)]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for process in (table[top], *below):
            processes.send_signal(process, number)


class Night:
    """Watches the chat and the task, and fails if a person is needed."""

    def __init__(self, person, room, base, account=BOT):
        self.person = person
        self.room = room
        self.base = base
        self.account = account

    def list_posts(self):
        messages = self.person.messages(self.room, self.account)[1:]  # after the welcome
        return [shown(one)["body"] for one in messages if "corral.partial" not in one["content"]]

    async def wait_for(self, condition, what):
        def check():
            assert not re.search(r"!retry|\*\*yes\*\*", str(self.list_posts())), self.list_posts()
            return condition()

        try:
            return await self.person.until(check, what, WAIT_S)
        finally:
            print(what, self.list_posts())  # noqa: T201  shown if the test fails

    async def reach_step(self, name):
        def find_gate():
            logs = self.base.glob("clones/*/steps")
            return next((log.with_name(f"{name}.go") for log in logs if name in lines(log)), None)

        return await self.wait_for(find_gate, name)


@pytest.mark.parametrize(
    ("agent", "variable"), [("claude", "CLAUDE_CODE_OAUTH_TOKEN"), ("codex", "OPENAI_API_KEY")]
)
async def test_one_message_becomes_a_pushed_branch(
    lab, server, bot, alice, agent, variable, blockbuster
):
    blockbuster.deactivate()
    base = lab.home / "up"

    shell = prepare_machine(lab, server)
    write(lab.home / "hurry", "CLAUDE_CODE_MAX_RETRIES=1")
    options = [*read_options(agent), *list_options(lab, variable), "--env-file=~/hurry", "--save"]
    with shell.up(
        *options, "--homeserver=http://127.0.0.1:8008", "--password-file=~/password"
    ) as up:
        has_key = variable.endswith("API_KEY")
        spending = "estimated cost of 25 USD" if has_key else "not apply to a subscription"
        assert spending in shell.printed
        give_rights(lab, shell, base)
        room = await accept_chat(alice)
        night = Night(alice, room, base)
        assert alice.client.rooms[room].encrypted
        await alice.say(room, compose_task(agent))

        gate = await night.reach_step("write")
        with lab.usage_limit(time.time() + 3_600):
            gate.touch()
            await night.wait_for(
                lambda: "Usage limit" in str(night.list_posts()), "the limit's notice"
            )
        await skip_wait(base)
        gate = await night.reach_step("fix")
        with lab.outage():
            gate.touch()
            await night.wait_for(
                lambda: "unavailable" in str(night.list_posts()), "the outage's notice"
            )
        await skip_wait(base)
        gate = await night.reach_step("lint")
        (await night.reach_step("suite")).touch()
        gate.touch()
        await night.wait_for(
            lambda: list(base.glob("agents/**/work-scout/a2a/*.settled.txt")), "a pause"
        )
        await night.wait_for((lab.root / "model/killed.held").exists, "the model's next request")
        kill_everything(up.pid)
    lab.release("killed")

    with shell.up(f"--dir={base}"):
        await night.wait_for(lambda: "I have pushed." in str(night.list_posts()), "the reply")
        assert not json.loads(
            shell.run("messages", f"--dir={base}", "--attention", "--json").stdout
        )["total"]
    pushed = run_script(lab, "git -C ~/shop.git show night:steps").split()
    assert sorted(pushed) == ["fix", "lint", "push", "suite", "write"]
    notices = night.list_posts()[:-1]
    assert len(notices) == 3, notices
    assert len(" ".join(notices).split()) < 60, notices
    assert not alice.client.invited_rooms  # to the room for alerts
    assert lab.list_keys(0) == {KEY}
