"""Helpers to kill TAMQ or its sessions at a crash point, with sessions in tmux or on a pty."""

import json
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from corral.local.servers.wait import until
from corral.tamq import crashpoints as of_queue
from corral.tamq.terminal import crashpoints as of_terminal
from tests.contract.tamq.kit import Process
from tests.contract.tamq.terminal.hosted import Hosted
from tests.contract.tamq.terminal.panes import Agent, Tmux

PATIENCE_S = 90.0
BODY = "look at issue 7"
AT_SEND = [
    of_queue.ADMITTED,
    of_queue.LEASED,
    of_terminal.TYPING,
    of_terminal.PASTED,
    of_terminal.SUBMITTED,
    of_queue.INJECTED,
    of_queue.RECORDED,
]


class Armed(Process):
    """`tamq serve` that dies at the first pass of a point, and can be started again without.

    `victim`: who dies in its place, by the name under which `dies_at_a_point` knows it.
    `run_point`: the same for `tamq run`.
    """

    point = ""
    victim = "self"
    run_point = ""

    def argv(self, *arguments: str) -> list[str]:
        points = {"serve": self.point, "run": self.run_point}
        point = points.get(arguments[0], "")
        if not point:
            return super().argv(*arguments)
        module = ("-m", "tests.crash.armed_tamq", "--pids", str(self.folder))
        arm = f"{point}:1={self.victim}"
        return [sys.executable, "-W", "error", "-P", *module, arm, "--", *arguments]

    def start_armed(self, point: str) -> None:
        self.point = point
        self.start()

    def dies_at_a_point(self, victim: str, pid: int) -> None:
        (self.folder / victim).write_text(str(pid))

    def wait_for_kill(self) -> None:
        assert self.running is not None
        assert self.running.wait(PATIENCE_S) == -signal.SIGKILL

    def restart(self) -> None:
        self.wait_for_kill()
        self.point = ""
        self.start()

    def expire_lease(self) -> None:
        """After a kill, expire the open lease at once, and die when that is committed."""
        self.wait_for_kill()
        lease_ms, self.environ["TAMQ_LEASE_MS"] = self.environ["TAMQ_LEASE_MS"], "100"
        self.point = of_queue.EXPIRED
        self.launch()
        self.environ["TAMQ_LEASE_MS"] = lease_ms

    def run_json(self, *arguments: str) -> dict[str, object]:
        done = self.run(*arguments, "--json")
        assert done.returncode == 0, done.stderr.decode()
        return json.loads(done.stdout)

    def state(self, message_id: str) -> str:
        return str(self.receipt(message_id)["state"])

    def receipt(self, message_id: str) -> dict[str, Any]:
        return self.client.request({"op": "message", "message_id": message_id})

    @property
    def endpoints(self) -> list[dict[str, Any]]:
        return self.client.request({"op": "endpoints"})["endpoints"]

    def wait_for(self, message_id: str, state: str) -> None:
        until(lambda: self.state(message_id) == state, PATIENCE_S, f"state {state}")


class Pane:
    """An agent in tmux, attached by the command."""

    def __init__(self, tamq: Armed, folder: Path, *options: str) -> None:
        self.agent = Agent(folder, "claude-code", *options)
        self.tamq = tamq
        self.tmux = Tmux(folder, self.agent.command)
        self.tmux.see("? for shortcuts")

    def attach(self, *options: str) -> int:
        where = ("--pane", self.tmux.pane, "--tmux-socket", self.tmux.socket)
        profile = ("--profile", "claude-code", *options)
        return self.tamq.run("attach", "--repo", "shop", *where, *profile).returncode

    @property
    def submitted(self) -> list[str]:
        return [str(one) for one in self.agent.submitted]


@contextmanager
def in_a_pty(tamq: Armed, folder: Path) -> Iterator[tuple[Hosted, Agent]]:
    """A registered session under `tamq run`; the service runs."""
    agent = Agent(folder, "codex")
    run = tamq.argv("run", "--repo", "shop", "--profile", "codex", "--", *agent.argv)
    hosted = Hosted.of(folder, run, tamq.environ)
    try:
        hosted.see("? for shortcuts")
        until(lambda: tamq.endpoints, PATIENCE_S, "its registration")
        yield hosted, agent
    finally:
        hosted.close()


def send(tamq: Armed) -> str:
    """The message's id, from a client that repeats its request until it is answered."""
    command = ("send", "--repo", "shop", "--key", "k1", "--json", BODY)
    done = tamq.run(*command)
    if done.returncode:
        tamq.restart()
        done = tamq.run(*command)
    assert done.returncode == 0, done.stderr.decode()
    return str(json.loads(done.stdout)["message_id"])


def acknowledge(tamq: Armed, message_id: str) -> None:
    tamq.run_json("ack", message_id)
    assert tamq.state(message_id) == "acknowledged"
    assert send(tamq) == message_id  # the same key is the same message for ever
