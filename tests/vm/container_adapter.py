"""Start a container where a NixOS test driver expects QEMU.

Usage: container_adapter NAME HARDWARE OPTION…, in the machine's state folder. HARDWARE is a pickle,
and the options are those that the driver gives QEMU. The adapter relays the guest's shell and
serial console, and implements the monitor commands behind `crash`, `block` and `unblock`.
"""

import pickle
import re
import socket
import sys
import threading
from contextlib import closing, suppress
from pathlib import Path

from tests.vm.container import Container, Terminal

PROMPT = b"(qemu) "
CHUNK_BYTES = 4096


def main(name: str, hardware_file: str, *options: str) -> None:
    def find_path(prefix: str) -> str:
        (path,) = re.findall(f"{prefix}([^ ,]+)", " ".join(options))
        return str(path)

    qmp_path = find_path("-qmp unix:")
    Path(qmp_path).unlink(missing_ok=True)
    qmp = socket.create_server(qmp_path, family=socket.AF_UNIX)
    monitor = connect(find_path("-monitor unix:"))
    shell = connect(find_path("id=shell,path="))
    greet_qmp(qmp.accept()[0])

    with suppress(FileExistsError):
        Path("serial.log").symlink_to("/dev/stdout")
    hardware = pickle.loads(Path(hardware_file).read_bytes())  # noqa: S301 - this run wrote it
    with closing(Container(name, hardware, Path.cwd())) as machine:
        for ends in ((shell, machine.console), (machine.console, shell)):
            threading.Thread(target=relay, args=ends, daemon=True).start()
        serve_monitor(monitor, machine)


def connect(path: str) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(path)
    return connection


def greet_qmp(connection: socket.socket) -> None:
    with connection:
        connection.sendall(b'{"QMP": {}}\n')
        connection.recv(CHUNK_BYTES)
        connection.sendall(b'{"return": {}}\n')


def relay(source: socket.socket | Terminal, target: socket.socket | Terminal) -> None:
    with suppress(OSError):
        while data := source.recv(CHUNK_BYTES):
            target.sendall(data)


def serve_monitor(monitor: socket.socket, machine: Container) -> None:
    """Return when the guest has powered off, or the driver ends it."""
    monitor.settimeout(0.2)
    monitor.sendall(PROMPT)
    while machine.running:
        with suppress(TimeoutError):
            match monitor.recv(CHUNK_BYTES).decode().split():
                case [] | ["quit"]:
                    return
                case ["set_link", _, state]:
                    machine.cable(up=state == "on")
                case words:
                    sys.exit(f"a container has no monitor command {words[0]}")
            monitor.sendall(PROMPT)


if __name__ == "__main__":
    main(*sys.argv[1:])
