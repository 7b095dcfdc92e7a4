"""One QEMU process: its command line, its control socket (QMP), its serial console."""

import json
import os
import select
import shlex
import socket
import subprocess
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from corral.local.servers.tether import tethered
from tests.vm.accel import PROBE_WORD, Accel
from tests.vm.image import Image
from tests.vm.network import INTERFACE, Port
from tests.vm.power import Power
from tests.vm.shell import MachineError

MEMORY_MIB = 1024  # as in NixOS's driver
CPUS = 1  # two emulated ones wait for each other; two machines side by side use both cores
START_TIMEOUT_S = 60.0
END_TIMEOUT_S = 180.0
SOCKET_PATH_MAX_BYTES = 107
MIGRATION_BYTES_PER_S = 8 * 1024**3
KERNEL_WORDS = (
    "console=ttyS0",
    "quiet",
    "panic=1",
    "sysctl.vm.panic_on_oom=2",  # as in a NixOS test; a cgroup's memory limit triggers it too
    "mitigations=off",
    "nokaslr",
    # QEMU keeps translated code by its address: at a new one in each process, every library would
    # be translated again. Small programs start in less than half of the time.
    "norandmaps",
    "init_on_alloc=0",
    "transparent_hugepage=never",
    "preempt=none",
    "nowatchdog",
    "audit=0",
    "apparmor=0",
    "random.trust_cpu=on",
    "net.ifnames=0",
)


@dataclass(frozen=True)
class Hardware:
    """What a machine is started from. `port`: its place in a network of several."""

    image: Image
    initrd: Path
    accel: Accel
    port: Port | None = None


def probe_argv(kernel: Path, initrd: Path) -> list[str]:
    """A machine under KVM that says so on its standard output and ends."""
    words = f"console=ttyS0 quiet panic=-1 {PROBE_WORD}"
    return [
        *_base(Accel.KVM, 256, 1),
        *("-kernel", str(kernel), "-initrd", str(initrd), "-append", words),
        *("-serial", "stdio", "-no-reboot"),
    ]


def _base(accel: Accel, memory_mib: int, cpus: int) -> list[str]:
    # Not the smaller machine type `microvm`: it hangs now and then.
    argv = ["qemu-system-x86_64", "-M", "pc", "-nodefaults", "-no-user-config"]
    return [*argv, *accel.arguments, "-m", str(memory_mib), "-smp", str(cpus), "-display", "none"]


class Qemu(Power):
    """A running machine. `folder` gets its sockets and logs; `memory` is that of a frozen one."""

    def __init__(
        self,
        name: str,
        hardware: Hardware,
        folder: Path,
        disk: Path,
        memory: Path | None = None,
    ) -> None:
        super().__init__(folder / "qemu.err")
        self._card = INTERFACE if hardware.port else "eth0"
        shell_path, qmp_path = folder / "shell.sock", folder / "qmp.sock"
        for path in (shell_path, qmp_path, *([hardware.port.local] if hardware.port else [])):
            path.unlink(missing_ok=True)
            if len(os.fsencode(path)) > SOCKET_PATH_MAX_BYTES:
                raise MachineError(f"the socket path {path} is too long", hint="set TMPDIR")
        argv = _argv(name, hardware, disk, shell_path, qmp_path)
        if memory is not None:
            argv += ["-incoming", f"exec:cat {shlex.quote(str(memory))}"]
        (folder / "qemu.argv").write_text(" ".join(argv) + "\n", encoding="utf-8")
        with socket.socket(socket.AF_UNIX) as listener, self._errors.open("ab") as errors:
            listener.bind(str(shell_path))
            listener.listen(1)
            self.process = subprocess.Popen(
                tethered(argv),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=errors,
                cwd=folder,
            )
            said = self.process.stdout or ()
            self._serial = threading.Thread(
                target=self._keep_serial, args=(said, folder / "serial.log"), daemon=True
            )
            self._serial.start()
            self.console = self._accept(listener)
        self._qmp = Qmp(self._connect(qmp_path))

    def control(self, command: str, /, **arguments: Any) -> Any:
        """Runs a QMP command; its return value."""
        return self._qmp.command(command, **arguments)

    def cable(self, *, up: bool) -> None:
        """That to the other machines, if there are any."""
        self.control("set_link", name=self._card, up=up)

    def pull_the_plug(self) -> None:
        """The machine is gone at once: what its kernel had not written is lost."""
        with suppress(MachineError):
            self._qmp.send("quit")
        self.wait(END_TIMEOUT_S)

    def freeze(self, memory: Path) -> None:
        """Stops the machine and writes its memory to a file."""
        self.control("stop")
        self.control("migrate-set-parameters", **{"max-bandwidth": MIGRATION_BYTES_PER_S})
        self.control("migrate", uri=f"exec:cat > {shlex.quote(str(memory))}")
        self._until("query-migrate", {"completed"})

    def go_on(self) -> None:
        """Lets a machine that was frozen run, when its memory is there."""
        self._until("query-status", {"paused", "postmigrate", "running"})
        self.control("cont")

    def _until(self, question: str, wanted: set[str]) -> None:
        deadline = time.monotonic() + START_TIMEOUT_S
        while (status := self.control(question).get("status")) not in wanted:
            self._must_run(deadline)
            if status == "failed":
                raise MachineError(f"QEMU answers {question}: {status}")
            select.select([], [], [], 0.02)

    def _close(self) -> None:
        if self.running:
            self.process.kill()
        self.process.wait()
        self._serial.join()
        if self.process.stdout is not None:
            self.process.stdout.close()
        self._qmp.close()
        self.console.close()

    def _accept(self, listener: socket.socket) -> socket.socket:
        deadline = time.monotonic() + START_TIMEOUT_S
        while not select.select([listener], [], [], 0.1)[0]:
            self._must_run(deadline)
        return listener.accept()[0]

    def _connect(self, path: Path) -> socket.socket:
        deadline = time.monotonic() + START_TIMEOUT_S
        while True:
            connection = socket.socket(socket.AF_UNIX)
            try:
                connection.connect(str(path))
                return connection
            except OSError:
                connection.close()
                self._must_run(deadline)
                select.select([], [], [], 0.02)

    def _must_run(self, deadline: float) -> None:
        if not self.running or time.monotonic() > deadline:
            raise MachineError(f"QEMU did not come up: {self.errors()}")


def _argv(name: str, hardware: Hardware, disk: Path, shell: Path, qmp: Path) -> list[str]:
    argv = machine_argv(name, hardware, disk)
    argv += hardware.port.arguments if hardware.port else []
    argv += ["-device", "virtio-serial-pci", "-chardev", f"socket,id=shell,path={shell}"]
    argv += ["-device", "virtconsole,chardev=shell", "-device", "virtio-rng-pci"]
    return [*argv, "-no-reboot", "-qmp", f"unix:{qmp},server=on,wait=off", "-serial", "stdio"]


def machine_argv(name: str, hardware: Hardware, disk: Path, card: str = "eth0") -> list[str]:
    """What a machine is, whoever drives it: the driver adds its consoles and sockets, and the
    network between several. `card` names the cable of the card that every machine has."""
    words = " ".join([*KERNEL_WORDS, f"systemd.hostname={name}"])
    argv = _base(hardware.accel, MEMORY_MIB, CPUS)
    argv += ["-kernel", str(hardware.image.kernel), "-initrd", str(hardware.initrd)]
    # What the guest flushed need not reach this computer's disk: only the guest is killed.
    drive = f"if=none,id=disk,file={disk},format=qcow2,cache=unsafe,discard=unmap"
    argv += ["-append", words, "-drive", drive, "-device", "virtio-blk-pci,drive=disk"]
    argv += ["-netdev", "user,id=net0,restrict=on"]
    return [*argv, "-device", f"virtio-net-pci,id={card},netdev=net0,romfile="]


class Qmp:
    """QEMU's control protocol: one JSON object a line."""

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(START_TIMEOUT_S)
        self._connection = connection
        self._file: BinaryIO = connection.makefile("rb")
        self._until("QMP")
        self.command("qmp_capabilities")

    def command(self, name: str, /, **arguments: Any) -> Any:
        self.send(name, **arguments)
        return self._until("return")

    def send(self, name: str, /, **arguments: Any) -> None:
        request: dict[str, Any] = {"execute": name}
        if arguments:
            request["arguments"] = arguments
        try:
            self._connection.sendall(json.dumps(request).encode() + b"\n")
        except OSError as error:
            raise MachineError("the machine is gone: its control socket is closed") from error

    def close(self) -> None:
        self._file.close()
        self._connection.close()

    def _until(self, key: str) -> Any:
        for line in self._file:
            answer = json.loads(line)
            if "error" in answer:
                raise MachineError(f"QEMU refused: {answer['error']['desc']}")
            if key in answer:
                return answer[key]
        raise MachineError("the machine is gone: its control socket is closed")
