"""Nix, Node.js and daemons' sockets in a sandbox. Bubblewrap is real."""

import os
import shutil
import socket

import pytest

from corral.local.config import sandboxes
from corral.local.service import main as service
from corral.local.starting.reporting import print_finding
from corral.runner.sandbox import nix
from tests.harness import conda
from tests.harness.agents.lab import NODE_VERSION
from tests.unit.local.tools.test_sandbox_tools import home as home  # noqa: PLC0414
from tests.unit.local.tools.test_sandbox_tools import read_warnings, run_inside, start


@pytest.fixture(scope="module")
def node():
    return conda.install("nodejs", NODE_VERSION, "node")


@pytest.mark.suite("full")
def test_node_loses_only_its_warning_about_the_proxy(node, home):
    start(home, f"--isolate --sandbox-readable={node.parents[1]} -- cat")
    worker = "new worker_threads.Worker('', {eval: true, execArgv: process.execArgv})"  # as Yarn's
    script = f"process.emitWarning('its own'); setImmediate(() => {worker})"
    printed = run_inside(home, str(node), "-e", script).stderr
    assert "Warning: its own" in printed
    assert printed.count("Warning:") == 1


@pytest.mark.suite("ci")
@pytest.mark.skipif(not shutil.which("nix-store", path=os.defpath), reason="needs Debian's Nix")
@pytest.mark.parametrize("flag", ["--sandbox", "--isolate"])
def test_nix_has_a_store_in_the_private_home(home, flag):
    start(home, f"{flag} -- cat")
    (home / "work/source").touch()
    done = run_inside(home, "nix-store", "--option", "build-users-group", "", "--add", "source")
    assert list(home.glob(f"up/homes/scout/{nix.PRIVATE_ROOT}/nix/store/*-source")), done.stderr


def test_nix_keeps_a_store_that_the_operator_chose(tmp_path, monkeypatch):
    monkeypatch.setattr(nix, "DAEMON_SOCKET", tmp_path / "socket")
    assert nix.choose_store({}, tmp_path, [tmp_path], [])
    nix.DAEMON_SOCKET.touch()
    assert nix.choose_store({}, tmp_path, [], [])
    assert not nix.choose_store({}, tmp_path, [tmp_path], [])
    assert not nix.choose_store({}, tmp_path, [], [nix.DATABASE.parent])
    assert not nix.choose_store({"NIX_REMOTE": "/other"}, tmp_path, [], [])


@pytest.mark.parametrize(("name", "is_running"), [("docker.sock", False), ("a/b c", True)])
def test_the_start_and_the_doctor_name_a_visible_socket(home, capsys, name, is_running):
    path = home / "r" / name
    path.parent.mkdir(parents=True)
    with socket.socket(socket.AF_UNIX) as daemon, socket.socket(socket.AF_UNIX) as own:
        daemon.bind(str(path))
        own.bind(str(home / "work/own"))
        if not is_running:
            daemon.close()
        start(home, "--isolate -- cat")
        assert not read_warnings(home)
        agent = start(home, "--sandbox-readable=~/r").description.agents["scout"]
        for finding in sandboxes.check_hidden("scout", agent):
            print_finding(finding)
        for printed in (capsys.readouterr().err, read_warnings(home)):
            assert f"shows the socket {path}," in printed


def test_a_login_shell_on_nixos_is_told_to_keep_the_path(home):
    name = "__NIXOS_SET_ENVIRONMENT_DONE"
    os.environ[name] = "1"
    assert start(home, "-- cat").description.agents["scout"].environment()[name] == "1"
    assert name in service.KEPT
