"""The runner's table of runs, configured as in `sources.json` and driven as by the daemon."""

import asyncio
import itertools
import os
import resource
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from corral.core.wire.chats import Chat
from corral.cowboy.runner_plans import build_plans
from corral.runner.active_runs import RunTable
from corral.runner.environment import Inheritance
from corral.runner.prerequisites import find_missing
from corral.runner.protocol.messages import Finished, Forget, Go, Late, Prepared, Refused
from corral.runner.starter import Starter
from corral.runner.supervision import processes, spawn
from corral.runner.supervision.store import RecordStore
from tests import suites
from tests.harness.light_spawn import spawn_lightly
from tests.unit.runner.runner_host import AGENT, WAIT_S, prepare_request
from tests.unit.runner.test_plan import sources

STUB = [sys.executable, "-IS", str(Path(__file__).with_name("stub_agent.py"))]
SANDBOXED_WAIT_S = 120.0  # such a turn may start a sandbox for each of dozens of git commands


class Runner:
    """Messages come from ada in a group chat, unless a test says otherwise."""

    def __init__(self, folder):
        self.folder = folder
        self.channels = folder / "channels"
        self.clones = None
        self.sandbox = None
        self.isolate = lambda config, inheritance: inheritance
        self.has_desk = False
        self.store = RecordStore(folder / "runs")
        self.store.open()
        self._events = asyncio.Queue()
        self._numbers = itertools.count(1)
        self._starter = None
        (folder / "decisions").touch()
        os.mkfifo(folder / "continue")
        self.gate = os.open(folder / "continue", os.O_RDWR)

    async def start(
        self, *, late_output=False, late_per_hour_max=60, env_files=(), directory=None, **settings
    ):
        """Start, or restart, with these settings of the source's `runner`."""
        await self.stop()
        self._events = asyncio.Queue()
        progress = settings.pop("progress", False)
        defaults = {} if settings.get("kind") == "tamq" else {"kind": "acp", "command": STUB}
        config = sources(**defaults | settings)
        config.sources["a2a"] = config.sources["a2a"].model_copy(
            update={
                "late_output": late_output,
                "late_per_hour_max": late_per_hour_max,
                "progress": progress,
            }
        )
        inherited = {
            "PATH": f"{self.folder / 'bin'}:{os.environ['PATH']}",
            "HOME": str(self.folder),
            "DECISIONS": str(self.folder / "decisions"),
            "CONTINUE": str(self.folder / "continue"),
        }
        inheritance = Inheritance(inherited, env_files, directory=directory, sandbox=self.sandbox)
        inheritance = self.isolate(config, inheritance)
        plans = build_plans(
            config, inheritance.variables, clones=self.clones, forges=inheritance.forges
        )
        self.list_missing = lambda: [one.check for one in find_missing(plans.values(), inheritance)]
        self._starter = Starter(
            AGENT, plans, self.store, processes.boot_id(), None, self.channels, inheritance
        )
        if self.has_desk:
            self.desk = self._starter.open_desk("a2a")
        self.list_disk_faults = self._starter.list_disk_faults
        self.list_forge_faults = self._starter.list_forge_faults
        self.list_script_warnings = self._starter.list_script_warnings
        self.check_for_reboot = self._starter.check_for_reboot
        self.expect_switch = self._starter.expect_switch
        self.expect_restart = self._starter.expect_restart
        self._starter.send_late_output(self._events.put_nowait)
        self.table = RunTable(self._starter, self.store, {}, self._events.put_nowait, lambda: None)

    async def stop(self):
        if self._starter is not None:
            self.table.stop()
            await self._starter.close()

    @property
    def decisions(self):
        """The responses that the agent got to its permission requests."""
        return (self.folder / "decisions").read_text().split()

    async def wait_for(self, kind):
        async with asyncio.timeout(SANDBOXED_WAIT_S if self.sandbox else WAIT_S):
            while not isinstance(event := await self._events.get(), kind):
                pass
        return event

    async def prepare(self, text, *, admin=False, **fields):
        chat = Chat("room", group=True, admin=admin).encode().encode()
        turn = f"{AGENT}.a2a.1.{next(self._numbers)}-0"
        self.table.handle(
            prepare_request(turn, **{"prompt": text.encode(), "chat": chat, **fields})
        )
        return await self.wait_for(Prepared | Refused)

    async def run(self, text, *, commits=True, **fields):
        prepared = await self.prepare(text, **fields)
        assert isinstance(prepared, Prepared), prepared
        self.table.handle(Go(prepared.turn, 1))
        result = (await self.wait_for(Finished)).result
        if commits and result.outcome == "completed":  # or the next runner repeats its notes
            self.table.handle(Forget(prepared.turn, 1))
        return result

    async def say(self, text, **fields):
        """Return the reply of a turn that must complete."""
        result = await self.run(text, **fields)
        assert result.outcome == "completed", result
        return result.reply.decode()

    async def answer(self, question, text, **fields):
        assert question.approval, question
        return await self.run(text, approval=question.approval.encode(), **fields)

    def resume_agent(self):
        """Never block the loop: the agent may need a response before it pauses."""
        os.write(self.gate, b"\n")

    async def continue_late(self):
        """Let the agent run the steps after `end`, and return its first output."""
        self.resume_agent()
        return await self.wait_for(Late)


def hide_older_processes(monkeypatch):
    """A turn scans /proc several times, and nearly all that it reads there predates the test."""
    older = set(os.listdir("/proc")) - {str(os.getpid())}  # noqa: PTH208

    def list_newer(path):
        names = os.listdir(path)  # noqa: PTH208
        if path != "/proc":
            return names
        older.intersection_update(names)  # pids are reused
        return [name for name in names if name not in older]

    monkeypatch.setattr(processes, "os", SimpleNamespace(**vars(os) | {"listdir": list_newer}))


@pytest.fixture
async def runner(tmp_path, blockbuster, monkeypatch):
    blockbuster.deactivate()  # the runner forks, so it has no threads for its file I/O
    if suites.current() == "quick":
        hide_older_processes(monkeypatch)
        monkeypatch.setattr(spawn, "spawn", spawn_lightly)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    made = Runner(tmp_path)
    yield made
    await made.stop()
    os.close(made.gate)
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
