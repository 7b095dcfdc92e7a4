"""Start the sandbox in the arguments, be its proxy, and exit as it does."""

import json
import os
import select
import signal
import socket
import sys
import threading
from typing import TYPE_CHECKING

from corral.core.imports import import_quickly
from corral.runner.network import listeners
from corral.runner.network.binding import bind_listeners, plan_spare_ports
from corral.runner.network.spec import FORGE_PORT, LOOPBACK, SPEC_VARIABLE, Spec

if TYPE_CHECKING:
    from corral.runner.network.forwarding import ForgeHandler


def main(serve_forge: ForgeHandler | None = None) -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    spec: Spec = json.loads(os.environ.pop(SPEC_VARIABLE))
    ports = {spec["port"], *(route["port"] for route in spec["routes"])}
    if serve_forge:
        ports.add(FORGE_PORT)
    endpoints = {(LOOPBACK, port) for port in ports}
    endpoints |= {(relay["address"], relay["port"]) for relay in spec["relays"]}
    spare_ports = plan_spare_ports(endpoints)
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.set_inheritable(True)
        os.environ[listeners.VARIABLE] = f"{theirs.fileno()} {len(endpoints)} {len(spare_ports)}"
        pid = os.posix_spawn(sys.argv[1], sys.argv[1:], os.environ)
    waiter = threading.Thread(target=_exit_with, args=(pid,), daemon=True)
    waiter.start()
    _detach(spec)
    try:
        with ours:
            sockets = bind_listeners(ours, endpoints, spare_ports)
    except ConnectionError:  # the sandbox has failed, and says why
        waiter.join()
        return
    if not spec["routes"]:  # many commands never connect, and need not pay for the import
        select.select(list(sockets), [], [])
    if spec["routes"] or serve_forge:
        import_quickly("corral.runner.network.forwarding")
    from corral.runner.network.proxy import run_proxy

    run_proxy(spec, sockets, serve_forge)


def _detach(spec: Spec) -> None:
    """The input, the output, the directory and the variables are the agent's."""
    null = os.open(os.devnull, os.O_RDWR)
    os.dup2(null, 0)
    os.dup2(null, 1)
    os.chdir("/")
    os.environ.clear()
    os.environ.update(spec["variables"])


def _exit_with(pid: int) -> None:
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if status < 0:
        os.kill(os.getpid(), -status)
    os._exit(status & 0xFF)
