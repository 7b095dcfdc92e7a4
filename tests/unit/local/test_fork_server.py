"""A forked process gets its environment and log, and its exit status is reported."""

import asyncio
import contextlib
import subprocess
import sys

import pytest

from corral.local.stack.topology import base_environment
from tests.harness.fork_server import LAUNCHER, ForkServer

pytestmark = pytest.mark.suite("ci")


async def test_a_service_and_a_command_report_their_status_and_output(tmp_path):
    environment = base_environment() | {"COWBOY_CONFIG_DIR": str(tmp_path / "here")}
    with contextlib.closing(ForkServer()) as server:
        argv = [sys.executable, "-m", LAUNCHER, "--", "run", "scout"]
        child = await server.spawn(argv, environment, tmp_path, tmp_path / "log")
        assert await child.wait() == 78
        assert str(tmp_path / "here") in (tmp_path / "log").read_text()
        command = [server.write_commands(tmp_path / "bin") / "cowboy", "no-such-command"]
        result = await asyncio.to_thread(subprocess.run, command, capture_output=True, check=False)
        assert (result.returncode, b"no-such-command" in result.stderr) == (64, True)


async def test_a_restart_and_a_sandboxed_runner_are_left_to_a_real_start(tmp_path):
    argv = [sys.executable, "-P", "-m", "corral.cowboy.main", "--version"]
    place = (base_environment(), tmp_path, tmp_path / "log")
    with contextlib.closing(ForkServer()) as server:
        assert await server.spawn_first([*argv, "--sandbox={}"], *place) is None
        child = await server.spawn_first(argv, *place)
        assert await child.wait() == 0
        assert await server.spawn_first(argv, *place) is None
