"""The bridge's servers start together, and its program runs only when all of them are ready."""

import asyncio
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from corral.core.errors import UnavailableError
from corral.local.servers.supervisor import Service, Supervisor
from corral.local.servers.wait import until_true
from corral.local.stack.mode import EMBEDDED
from corral.local.stack.port_watch import PortWatch
from corral.local.stack.topology import base_environment
from corral.local.starting import start

WAIT_S = 60
SERVERS = ("postgres", "synapse")


class Stack:
    """The test decides when each server is ready. The bridge is a real process."""

    def __init__(self, base):
        self.base = base
        self.processes = (*SERVERS, "bridge")
        self.options = SimpleNamespace(has_synapse=True, synapse_database="sqlite")
        self.postgres = SimpleNamespace(dsn=str)
        self.starting = {}
        (base / "library.py").write_text("open('imported', 'x').close()")
        (base / "program.py").write_text("import sys; open('ran', 'a').write(sys.argv[1])")
        argv = [sys.executable, "-m", "program", "run"]
        environment = base_environment()
        environment["PYTHONPATH"] += f":{base}"
        self.supervisor = Supervisor(base)
        self.supervisor.add(Service("bridge", lambda _: argv, environment, base))
        for name in SERVERS:
            self.supervisor.add(Service(name, list, {}, base))

    async def start(self, name):
        if name in SERVERS:
            self.starting[name] = asyncio.get_running_loop().create_future()
            await self.starting[name]

    async def begin(self):
        """Return the start's task, once the bridge's process has imported its library."""
        parts = SimpleNamespace(agents=None)
        task = asyncio.create_task(start._start_bridge(self, parts, EMBEDDED))
        await until_true((self.base / "imported").exists, WAIT_S, "the import")
        return task


@pytest.fixture
async def stack(tmp_path, monkeypatch):
    stack = Stack(tmp_path)
    monkeypatch.setattr(PortWatch, "from_stack", lambda _: PortWatch(stack.supervisor, ()))
    monkeypatch.setattr(start, "_list_bridge_modules", lambda _: ["absent", "library"])
    monkeypatch.setattr(start.account_checks, "warn_of_spellings", AsyncMock())
    yield stack
    await stack.supervisor.abandon()


async def test_the_bridge_runs_in_the_process_that_imported_its_code(stack):
    task = await stack.begin()
    stack.supervisor.let_end("bridge")
    for name in SERVERS:
        stack.starting[name].set_result(None)
    assert await task
    assert await stack.supervisor.ended("bridge", WAIT_S) == 0
    assert (stack.base / "ran").read_text() == "run"
    assert stack.supervisor.services["bridge"].command(1) == [
        sys.executable,
        "-m",
        "program",
        "run",
    ]


async def test_synapse_waits_for_its_database(stack):
    stack.options.synapse_database = "postgres"
    task = await stack.begin()
    assert list(stack.starting) == ["postgres"]
    stack.starting["postgres"].set_result(None)
    await until_true(lambda: "synapse" in stack.starting, WAIT_S, "Synapse's start")
    stack.starting["synapse"].set_result(None)
    assert await task


@pytest.mark.parametrize("error", [UnavailableError, asyncio.CancelledError])
async def test_a_start_that_ends_early_cancels_the_others_and_never_runs_the_bridge(stack, error):
    task = await stack.begin()
    if error is UnavailableError:
        stack.starting["postgres"].set_exception(error("no database"))
    else:
        task.cancel()
    with pytest.raises(error):
        await task
    assert stack.starting["synapse"].cancelled()
    await stack.supervisor.ended("bridge", WAIT_S)
    assert not (stack.base / "ran").exists()


@pytest.mark.suite("ci")
def test_a_restart_does_not_import_aiohttp():
    code = "import sys, corral.local.up; sys.exit('aiohttp' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], env=base_environment(), check=True)
