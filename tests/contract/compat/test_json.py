"""In the same situation, `--json` and the console's API have every key of the newest release."""

import asyncio
import json
import shlex
import sys

import pytest

from corral.local.servers import wait
from tests.contract.compat.releases import NEWEST
from tests.contract.compat.test_stores import ask, release
from tests.contract.compat.test_upgrade import wait_for_requests
from tests.contract.local.kit import WAIT_S, Shell
from tests.crash.tamq_kit import Armed, Pane
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.console import Console

__all__ = ["release"]  # a fixture

pytestmark = pytest.mark.parametrize("release", [NEWEST], indirect=True)

FLAGS = ("--bridge", "--webhook=ci=Look", "--schedule=yearly=cron 0 0 29 2 * Report.")
COMMANDS = {
    "overview": "status --timeout 150, doctor --timeout 150, messages, trace {job}, "
    "backup copy, restore --check copy",
    "bridge": "status, doctor, check-config, jobs list --state delivered, jobs show {job}, "
    "jobs explain {job}, card scout, schedules list, budgets, webhooks",
    "gateway": "status, doctor, check-config, tasks --all",
    "cowboy": "status scout, doctor scout",
}


def list_keys(value, path=""):
    """Yield the path of each key. The items of a list share one path."""
    if isinstance(value, list):
        for item in value:
            yield from list_keys(item, f"{path}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            yield f"{path}.{key}"
            yield from list_keys(item, f"{path}.{key}")


def read_keys(read_outputs, folder, variables):
    folder.mkdir()
    return set(list_keys(read_outputs(folder, variables)))


def compare_keys(read_outputs, release, folder):
    old_keys = read_keys(read_outputs, folder / "old", {"PYTHONPATH": release})
    assert sorted(old_keys - read_keys(read_outputs, folder / "new", {})) == []


async def start_turn(shell):
    async with shell.room() as room:
        await ask(*room, "slow 3000 running")


def read_deployment(folder, variables):
    shell = Shell(folder)
    shell.env |= variables
    with shell.up(*FLAGS):
        said = shell.run("say", "--json", "--agent=scout", "hello").stdout
        outputs = {"say": json.loads(said.splitlines()[-1])}
        wait_for_requests(shell, 1, "--state", "answered")
        exports = shlex.split((shell.deployment("--bridge") / "env").read_text())
        env = shell.env | dict(word.split("=", 1) for word in exports if word != "export")

        def run(program, line):
            argv = (sys.executable, "-P", "-m", f"corral.{program}.main")
            operator = shell if program == "overview" else Shell(folder, env, argv)
            return json.loads(operator.run(*shlex.split(line), "--json").stdout)

        job = run("bridge", "jobs list --state delivered")["jobs"][0]["job_id"]
        for program, lines in COMMANDS.items():
            for line in lines.split(", "):
                outputs[f"{program} {line}"] = run(program, line.format(job=job))
        outputs["overview dismiss"] = run("overview", "dismiss --all")
        console = Console(shell.printed)
        for route in ("messages", "status", "activity", "tables"):
            outputs[f"/api/{route}"] = console.get(route)
        outputs["/api/timeline"] = console.get("timeline", id=job)

        asyncio.run(start_turn(shell))
        (turn,) = outputs["cowboy turns list"] = wait.until(
            lambda: run("cowboy", "turns list scout --state dispatched")["turns"],
            WAIT_S,
            "the turn",
        )
        for command in ("turns show", "explain", "turns cancel"):
            outputs[f"cowboy {command}"] = run("cowboy", f"{command} scout {turn['turn_id']}")
    return outputs


def read_tamq(folder, variables):
    tamq = Armed(folder)
    pane = Pane(tamq, folder)
    tamq.environ |= variables
    try:
        tamq.start()
        assert pane.attach() == 0
        outputs = {"send": tamq.run_json("send", "--repo", "shop", "hello")}
        message = outputs["send"]["message_id"]
        tamq.wait_for(message, "awaiting_ack")
        for command in ("ack", "message"):
            outputs[command] = tamq.run_json(command, message)
        for command in ("ping", "status", "history", "endpoints"):
            outputs[command] = tamq.run_json(command)
        return outputs
    finally:
        tamq.close()
        pane.tmux.close()


@pytest.mark.timeout(600)
def test_a_deployment_prints_the_released_keys(release, reachable):
    ready_to_start()
    compare_keys(read_deployment, release, reachable)


def test_tamq_prints_the_released_keys(release, reachable):
    compare_keys(read_tamq, release, reachable)
