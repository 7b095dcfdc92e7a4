"""A scenario under a NixOS test driver: the start script, the driver's arguments and shutdown."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from corral.local.servers import wait
from tests.vm import cli, nixos_driver
from tests.vm.debian import VmError
from tests.vm.image import ROOT
from tests.vm.nixos_driver import Plan, arguments, start_script
from tests.vm.sample import sample_host
from tests.vm.scenario import Run, Scenario
from tests.vm.shell import Shell

pytestmark = pytest.mark.timeout(600)
PATIENCE_S = 60
BOOT_TIMEOUT_S = 300
# What the driver adds to the start script of a machine.
ADDED = (
    "-qmp unix:{0}/qmp,server=on,wait=off -monitor unix:{0}/monitor"
    " -chardev socket,id=shell,path={0}/shell -device virtio-serial"
    " -device virtconsole,chardev=shell -device virtio-rng-pci -serial stdio"
    " -no-reboot -nographic"
)
MODULES = {"PYTHONPATH": f"{ROOT / 'python'}:{ROOT}"}


def children(pid: int) -> list[int]:
    """All processes below one."""
    try:
        listed = Path(f"/proc/{pid}/task/{pid}/children").read_text(encoding="ascii")
    except FileNotFoundError:
        return []
    found = [int(word) for word in listed.split()]
    return found + [below for child in found for below in children(child)]


def wait_for_end(pids: list[int]) -> None:
    wait.until(
        lambda: not any(Path(f"/proc/{pid}").exists() for pid in pids), PATIENCE_S, "its end"
    )


# ---- the start script -----------------------------------------------------------------------


@dataclass
class Started:
    """A machine, started by its script as the driver does it."""

    script: Path
    state: Path
    stack: contextlib.ExitStack
    pids: list[int] = field(default_factory=list)

    def start(self) -> None:
        with contextlib.ExitStack() as listening:
            ends = [listening.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(2)]
            for end, name in zip(ends, ("monitor", "shell"), strict=True):
                (self.state / name).unlink(missing_ok=True)
                end.bind(str(self.state / name))
                end.listen(1)
                end.settimeout(PATIENCE_S)
            self.process = subprocess.Popen(
                ["/bin/sh", "-c", f"{self.script} {ADDED.format(self.state)}"],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                cwd=self.state,
                env=os.environ | {"TMPDIR": str(self.state)},
            )
            self.stack.enter_context(self.process)
            self.stack.callback(self.process.terminate)
            monitor, console = (self.stack.enter_context(end.accept()[0]) for end in ends)
        self.monitor, self.shell = monitor, Shell(console)
        self.shell.wait_for_greeting(BOOT_TIMEOUT_S)
        self.pids = [self.process.pid, *children(self.process.pid)]

    def asked(self, command: str) -> str:
        status, out = self.shell.run(command, PATIENCE_S)
        assert status == 0, out
        return out

    def told(self, command: str) -> None:
        self.monitor.sendall(f"{command}\n".encode())


@pytest.fixture
def started(sample_run: Run, tmp_path: Path) -> Iterator[Started]:
    state = tmp_path / "state"
    state.mkdir()
    script = start_script(tmp_path, "machine", sample_run.hardware["machine"])
    with contextlib.ExitStack() as stack:
        yield Started(script, state, stack)


def test_the_start_script_boots_a_machine_that_keeps_its_disk(started: Started) -> None:
    assert started.script.name == "run-machine-vm"  # where the driver finds the machine's name
    started.start()
    assert started.asked("cat /proc/sys/kernel/hostname; hello") == "machine\nhello\n"
    started.asked("echo kept >/var/kept; sync; ip link set eth0 up")
    carrier = "/sys/class/net/eth0/carrier"
    for word, shown in (("off", "0"), ("on", "1")):  # the driver's block() and unblock()
        started.told(f"set_link virtio-net-pci.1 {word}")
        started.asked(f"timeout 30 sh -c 'until grep -q {shown} {carrier}; do sleep 0.1; done'")
    started.told("quit")  # its crash()
    started.process.wait(PATIENCE_S)
    started.start()
    assert started.asked("cat /var/kept") == "kept\n"
    assert any("qemu" in Path(f"/proc/{pid}/cmdline").read_text() for pid in started.pids)
    started.process.terminate()  # as the driver's release()
    started.process.wait(PATIENCE_S)
    wait_for_end(started.pids)


# ---- the keeper -----------------------------------------------------------------------------


def keeper(run_pid: int) -> subprocess.Popen[bytes]:
    argv = [sys.executable, "-P", "-m", "tests.vm.keeper", str(run_pid), "sleep", "1000"]
    return subprocess.Popen(argv, env=os.environ | MODULES)


def kept(process: subprocess.Popen[bytes]) -> int:
    """The program that it keeps, when it runs."""

    def runs() -> int:
        below = children(process.pid)
        sleeps = bool(below) and Path(f"/proc/{below[0]}/comm").read_text() == "sleep\n"
        return below[0] if sleeps else 0

    return wait.until(runs, PATIENCE_S, "the program")


@pytest.mark.parametrize("ended", ["run", "keeper", "program"])
def test_a_kept_program_ends_with_the_run_and_with_its_keeper(ended: str) -> None:
    run = subprocess.Popen(["sleep", "1000"])
    process = keeper(run.pid)
    program = kept(process)
    pids = {"run": run.pid, "keeper": process.pid, "program": program}
    os.kill(pids[ended], signal.SIGTERM if ended == "keeper" else signal.SIGKILL)
    assert process.wait(PATIENCE_S) == (-signal.SIGTERM if ended == "keeper" else 128 + 9)
    wait_for_end([program])
    run.kill()
    run.wait()


def test_a_kept_program_outlives_the_thread_that_started_it() -> None:
    begun: list[subprocess.Popen[bytes]] = []
    thread = threading.Thread(target=lambda: begun.append(keeper(os.getpid())))
    thread.start()
    thread.join()
    program = kept(begun[0])
    assert begun[0].poll() is None
    begun[0].terminate()
    begun[0].wait(PATIENCE_S)
    wait_for_end([program])


# ---- what the driver is told ----------------------------------------------------------------


@pytest.fixture
def plan(tmp_path: Path) -> Plan:
    starts = {name: tmp_path / f"run-{name}-vm" for name in ("agents", "rooms")}
    return Plan(tmp_path / "two.py", starts, ("1",), tmp_path, tmp_path / "results")


def test_drivers_are_told_in_the_words_of_their_version(plan: Plan) -> None:
    script, results = str(plan.script), str(plan.results)
    starts = [str(path) for path in plan.starts.values()]
    assert arguments("[--start-scripts [START-SCRIPT ...]] [--vlans]", plan) == (
        [script, "-o", results, "--start-scripts", *starts, "--vlans", "1"]
    )
    later = "--no-interactive --vm-names --vm-start-scripts --container-start-scripts"
    more = ["--no-interactive", "--global-timeout", "3600"]
    machines = ["--vm-names", "agents", "rooms", "--vm-start-scripts", *starts]
    assert arguments(f"{later} --global-timeout", plan) == (
        [script, "-o", results, *more, *machines, "--vlans", "1"]
    )


def test_the_latest_driver_reads_a_file(plan: Plan) -> None:
    option, file, *rest = arguments("-c CONFIG, --config CONFIG", plan)
    assert (option, rest) == ("--config", ["-o", str(plan.results)])
    told = json.loads(Path(file).read_text())
    assert told["vms"]["rooms"] == {"name": "rooms", "start_script": str(plan.starts["rooms"])}
    assert (told["vlans"], told["test_script"]) == ([1], str(plan.script))


def test_what_is_no_driver_is_refused(plan: Plan) -> None:
    with pytest.raises(VmError, match="no NixOS test driver whose options are known"):
        arguments("usage: true", plan)


def test_a_driver_that_is_not_there_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["run", "kills", "--driver", "./no-such"]) == 69
    assert "./no-such: there is no such program" in capsys.readouterr().out


DRIVER = """#!{python}
import os, subprocess, sys
from pathlib import Path

if "--help" in sys.argv:
    sys.exit(print("[--start-scripts ...] [--vlans ...]"))
script, *rest = sys.argv[1:]
starts = rest[rest.index("--start-scripts") + 1:rest.index("--vlans")]
assert [Path(start).name for start in starts] == ["run-machine-vm"], rest
assert os.environ["XDG_RUNTIME_DIR"] == os.environ["TMPDIR"]
assert not any(key == "PYTHONPATH" for key in os.environ)
state = Path(os.environ["TMPDIR"], "vm-state-machine")
state.mkdir()
machine = subprocess.Popen(
    [*starts, "-serial", "file:serial"], cwd=state, env=os.environ | {{"TMPDIR": str(state)}}
)
while not (state / "serial").exists():
    assert machine.poll() is None
Path({said!r}).write_text(f"{{os.environ['CORRAL_SEED']}} {{machine.pid}} {{Path(script).name}}")
os._exit(3)  # without ending its machine
"""


def test_the_status_is_the_drivers_and_no_machine_outlives_it(
    sample_run: Run, tmp_path: Path
) -> None:
    del sample_run  # the image is built
    said, program, script = tmp_path / "said", tmp_path / "driver", tmp_path / "sample.py"
    program.write_text(DRIVER.format(python=sys.executable, said=str(said)))
    program.chmod(0o755)
    script.touch()
    lines: list[str] = []
    one = Scenario("sample", script, {"machine": sample_host()}, reports=tmp_path / "reports")
    assert nixos_driver.run(one, 17, str(program), lines.append) == 3
    seed, pid, name = said.read_text().split()
    assert (seed, name) == ("17", "sample.py")
    wait_for_end([int(pid), *children(int(pid))])
    assert f"repeat with: ./corral vm run sample --seed 17 --driver {program}" in lines[-1]
    assert not (tmp_path / "reports" / "sample-17").exists()
