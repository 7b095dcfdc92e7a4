"""The machine API for scenarios, compatible with the NixOS test driver.

It offers only the methods that scenarios use, and only calls that mean the same in both drivers.
Arguments whose position differs are keyword-only. Poll intervals differ too, so a scenario must not
depend on them. A timeout is a `timedelta`, because that driver warns about a number.
"""

import select
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

from corral.local.servers.wait import sparing_pause_s
from tests.vm.accel import Accel
from tests.vm.container import Container
from tests.vm.declared import DEBUG_PATH, find_debian_paths
from tests.vm.power import Power
from tests.vm.qemu import END_TIMEOUT_S, Hardware, Qemu
from tests.vm.settled import Settled
from tests.vm.shell import MachineError, Shell

BOOT_TIMEOUT_S = 300.0
TIMEOUT = timedelta(minutes=15)
SHOWN_MAX_CHARS = 160
NOT_FOUND = 127  # the exit status of env, timeout or setpriv for a missing program

Say = Callable[[str], None]


class Machine:
    """One machine and its disk. It boots at the first command, or when it is started."""

    def __init__(
        self,
        name: str,
        hardware: Hardware,
        folder: Path,
        say: Say = print,
        frozen: Settled | None = None,
    ) -> None:
        self.name = name
        self._hardware = hardware
        self._folder = folder
        self._say = say
        self._frozen = frozen
        self._power: Power | None = None
        self._released = False
        self._shell: Shell | None = None
        folder.mkdir(parents=True)
        self._disk = folder / "disk.qcow2"
        self._serial = folder / "serial.log"
        if frozen is not None:
            shutil.copyfile(frozen.serial, self._serial)  # what it said when it booted
        if hardware.accel is Accel.CONTAINER:
            return
        base = (frozen.disk, "qcow2") if frozen else (hardware.image.disk, "raw")
        argv = ["qemu-img", "create", "-q", "-f", "qcow2", "-b", str(base[0]), "-F", base[1]]
        subprocess.run([*argv, str(self._disk)], check=True)

    # ---- power ------------------------------------------------------------------------------

    @property
    def booted(self) -> bool:
        return self._power is not None and self._power.running

    def start(self) -> None:
        """Switches it on, from the disk as it was left; a frozen one goes on where it was."""
        if self.booted:
            return
        self._end()
        self._stop_if_released()
        frozen, self._frozen = self._frozen, None
        memory = frozen.memory if frozen else None
        if self._hardware.accel is Accel.CONTAINER:
            self._power = Container(self.name, self._hardware, self._folder)
        else:
            self._power = Qemu(self.name, self._hardware, self._folder, self._disk, memory)
        self._stop_if_released()
        if memory is not None and isinstance(self._power, Qemu):
            self._power.go_on()
            self._shell = Shell(self._power.console)
            self.succeed(f"date -s @{time.time():.3f}")

    def freeze(self, folder: Path) -> None:
        """Keeps its disk and memory in `folder`; this machine is then gone."""
        self.succeed("sync")
        if not isinstance(self._power, Qemu):
            raise MachineError("a container cannot be frozen")
        self._power.freeze(folder / "memory")
        self.release()
        self._disk.rename(folder / "disk.qcow2")
        self._serial.rename(folder / self._serial.name)

    def crash(self) -> None:
        """Pulls the plug: what the kernel had not written to the disk is lost."""
        if self._power is not None:
            self._log("power failure")
            self._power.pull_the_plug()
            self._power = self._shell = None

    def shutdown(self) -> None:
        """Asks it to power off, and waits until it has."""
        if self._power is not None:
            self._connected().send("poweroff")
            self.wait_for_shutdown()

    def wait_for_shutdown(self) -> None:
        if self._power is not None:
            self._power.wait(END_TIMEOUT_S)
            self._log(f"powered off after {self._power.age_s():.1f} s")
            self._power = self._shell = None

    def release(self) -> None:
        """Ends it for good, in whatever state it is; from another thread, too."""
        self._released = True
        self._end()

    def _stop_if_released(self) -> None:
        """Asked before and after the start, since another thread may do it meanwhile."""
        if self._released:
            self._end()
            raise MachineError(f"{self.name} was ended from outside")

    def _end(self) -> None:
        if self._power is not None:
            self._power.close()
            self._power = self._shell = None

    def block(self) -> None:
        """Cuts the network cable: that to the other machines, if there are any."""
        self._running().cable(up=False)

    def unblock(self) -> None:
        self._running().cable(up=True)

    # ---- commands ---------------------------------------------------------------------------

    def execute(self, command: str, *, timeout: timedelta | None = TIMEOUT) -> tuple[int, str]:
        """Run a command as root with `set -euo pipefail`. Return its exit status and output.

        Raises MachineError if it uses a program or a path that the host would lack on NixOS.
        """
        if paths := find_debian_paths(command):
            raise MachineError(f"`{command}` uses {paths[0]}, which does not exist on NixOS")
        shell = self._connected()
        status, output = shell.run(command, (timeout or TIMEOUT).total_seconds())
        if shell.undeclared or status == NOT_FOUND:
            raise MachineError(
                f"`{command}` calls an undeclared program {' '.join(shell.undeclared)}".strip(),
                hint="add its package to the host's environment.systemPackages",
            )
        return status, output

    def debug(self, command: str, timeout: timedelta = TIMEOUT) -> tuple[int, str]:
        """Like `execute`, with all of Debian's programs. Scenarios cannot use it on NixOS."""
        return self._connected().run(f"PATH={DEBUG_PATH}; {command}", timeout.total_seconds())

    def succeed(self, *commands: str, timeout: timedelta | None = None) -> str:
        """The commands' output. MachineError when one fails."""
        output = ""
        for command in commands:
            status, out = self._timed("must succeed", command, timeout)
            if status != 0:
                raise MachineError(f"`{command}` failed with status {status}: {out}")
            output += out
        return output

    def fail(self, *commands: str, timeout: timedelta | None = None) -> str:
        """The commands' output. MachineError when one succeeds."""
        output = ""
        for command in commands:
            status, out = self._timed("must fail", command, timeout)
            if status == 0:
                raise MachineError(f"`{command}` succeeded, which it must not: {out}")
            output += out
        return output

    def wait_until_succeeds(self, command: str, timeout: timedelta = TIMEOUT) -> str:
        return self._wait_for_status(command, timeout, lambda status: status == 0, "success")

    def wait_until_fails(self, command: str, timeout: timedelta = TIMEOUT) -> str:
        return self._wait_for_status(command, timeout, lambda status: status != 0, "failure")

    # ---- units, files, sockets --------------------------------------------------------------

    def systemctl(self, query: str) -> tuple[int, str]:
        return self.execute(f"systemctl {query}")

    def get_unit_property(self, unit: str, property: str) -> str:  # noqa: A002 - the other driver's
        """Its value, which may be empty. MachineError for what no unit has, or more lines than one:
        systemctl then says nothing, or what the other driver does not take."""
        status, out = self.systemctl(f"--no-pager show {shlex.quote(unit)} --property={property}")
        if status != 0:
            raise MachineError(f"systemctl show {unit} ended with status {status}")
        name, equals, value = out.removesuffix("\n").partition("=")
        if (name, equals) != (property, "=") or "\n" in value:
            raise MachineError(f"systemctl says of {property} of {unit}: {out!r}")
        return value

    def require_unit_state(self, unit: str, require_state: str = "active") -> None:
        state = self.get_unit_property(unit, "ActiveState")
        if state != require_state:
            raise MachineError(f"{unit} is {state}, not {require_state}")

    def wait_for_unit(self, unit: str, *, timeout: timedelta = TIMEOUT) -> None:
        """Until it is active. MachineError at once when it failed, or when nothing starts it."""
        self._wait(lambda: self._is_active(unit), timeout, f"unit {unit}")

    def wait_for_file(self, filename: str, timeout: timedelta = TIMEOUT) -> None:
        self.wait_until_succeeds(f"test -e {filename}", timeout)

    def wait_for_open_port(
        self, port: int, addr: str = "localhost", timeout: timedelta = TIMEOUT
    ) -> None:
        self.wait_until_succeeds(f"nc -z {addr} {port}", timeout)

    def hand_over(self) -> bool:
        """Gives a container's root shell to whoever is at this terminal, until they leave it."""
        if isinstance(self._power, Container):
            subprocess.run(self._power.shell(), check=False)
            return True
        return False

    def copy_folder(self, source: Path, target: str) -> None:
        """Copy a folder of this computer into a running container."""
        if not isinstance(self._power, Container):
            raise MachineError("only a running container can receive a folder")
        unpack = [*self._power.enter(), "tar", "-x", "--no-same-owner", "-C", target]
        self.debug(f"mkdir -p {target}", TIMEOUT)
        with subprocess.Popen(["tar", "-cC", source, "."], stdout=subprocess.PIPE) as packer:
            subprocess.run(unpack, stdin=packer.stdout, check=True)

    # ---- within -----------------------------------------------------------------------------

    def _log(self, message: str) -> None:
        at_s = 0.0 if self._power is None else self._power.age_s()
        self._say(f"{self.name} {at_s:7.2f}  {message}")

    def _running(self) -> Power:
        self.start()
        if self._power is None:
            raise MachineError(f"{self.name} did not start")
        return self._power

    def _connected(self) -> Shell:
        power = self._running()
        if self._shell is None:
            shell = Shell(power.console)
            try:
                shell.wait_for_greeting(BOOT_TIMEOUT_S)
            except MachineError as error:
                raise MachineError(f"{error.message}: {power.errors()}") from error
            self._shell = shell
            self._log("the root shell answers")
        return self._shell

    def _timed(self, what: str, command: str, timeout: timedelta | None) -> tuple[int, str]:
        began = time.monotonic()
        status, out = self.execute(command, timeout=timeout)
        took_s = time.monotonic() - began
        self._log(f"{what}: {command:.{SHOWN_MAX_CHARS}} ({took_s:.2f} s)")
        return status, out

    def _wait_for_status(
        self, command: str, timeout: timedelta, wanted: Callable[[int], bool], what: str
    ) -> str:
        last = [""]

        def ask() -> bool:
            status, last[0] = self.execute(command, timeout=timeout)
            return wanted(status)

        self._wait(ask, timeout, f"{what} of: {command:.{SHOWN_MAX_CHARS}}", last)
        return last[0]

    def _wait(
        self, ask: Callable[[], bool], timeout: timedelta, what: str, last: list[str] | None = None
    ) -> None:
        timeout_s = timeout.total_seconds()
        began = asked = time.monotonic()
        while not ask():
            now = time.monotonic()
            if now - began > timeout_s:
                said = f"; it said: {last[0]}" if last else ""
                raise MachineError(f"{self.name}: waited {timeout_s:g} s for {what}{said}")
            select.select([], [], [], sparing_pause_s(now - began, now - asked))
            asked = time.monotonic()
        self._log(f"waited for {what} ({time.monotonic() - began:.2f} s)")

    def _is_active(self, unit: str) -> bool:
        state = self.get_unit_property(unit, "ActiveState")
        if state == "failed":
            raise MachineError(f"unit {unit} failed")
        if state == "inactive":
            _, jobs = self.systemctl("list-jobs --full 2>&1")
            if "No jobs" in jobs and self.get_unit_property(unit, "ActiveState") == state:
                raise MachineError(f"unit {unit} is inactive, and no job is going to start it")
        return state == "active"
