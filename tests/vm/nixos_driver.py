"""Run a scenario under a given NixOS test driver, with the same script and VMs.

That driver starts a VM with a script, appends its console sockets to the arguments, and takes the
VM's name from the script's name. Its options vary by version, so they are detected.
"""

import contextlib
import json
import os
import pickle
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from corral.local.servers.tether import tethered
from tests import seeds
from tests.vm import container, network
from tests.vm.accel import Accel
from tests.vm.debian import VmError
from tests.vm.image import ROOT, image
from tests.vm.keeper import exit_status
from tests.vm.machine import Say
from tests.vm.qemu import Hardware, machine_argv
from tests.vm.scenario import Scenario, accel, equipped, say

GLOBAL_TIMEOUT_S = 3600  # that of a NixOS test
HELP_TIMEOUT_S = 60
DISK = Path("disk.qcow2")  # in the state folder of its machine, where the script runs
CUT = "virtio-net-pci.1"  # what that driver's block() calls the card whose cable it cuts
RUN_MODULE = ("env", f"PYTHONPATH={ROOT / 'python'}:{ROOT}", sys.executable, "-P", "-m")
SCRIPT = """\
#!/bin/sh
# Starts the machine {name} for a NixOS test driver, which adds options of its own.
set -eu
cd "$TMPDIR"
[ -e {disk} ] || {create}
exec {argv} ${{QEMU_OPTS:-}} "$@"
"""


@dataclass(frozen=True)
class Plan:
    """What a driver is told. `folder` is for what it needs beside its arguments."""

    script: Path
    starts: Mapping[str, Path]  # the start script of each machine
    vlans: tuple[str, ...]
    folder: Path
    results: Path


def run(scenario: Scenario, seed: int, program: str, out: Say = say) -> int:
    """Runs a scenario under `program`, whose exit status it gives back. VmError when it cannot."""
    driver = found(program)
    shown = _shown(driver)
    built = image(out)
    folder = Path(tempfile.mkdtemp(prefix="corral-vm-"))
    results = scenario.reports / f"{scenario.name}-{seed}"
    results.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        stack.callback(_remove_empty, results)
        ports = network.ports(folder, scenario.hosts) if scenario.several else {}
        vlans = (network.VLAN,) if scenario.several else ()
        contained = accel(scenario, built) is Accel.CONTAINER
        if contained and scenario.several:
            switch = container.Switch(folder, scenario.hosts)
            stack.callback(switch.close)
            ports = switch.ports
            vlans = ()
        write_script = write_container_script if contained else start_script
        hardware = equipped(scenario, built, folder, ports)
        starts = {name: write_script(folder, name, one) for name, one in hardware.items()}
        plan = Plan(scenario.script, starts, vlans, folder, results)
        argv = [driver, *arguments(shown, plan)]
        out(f"{scenario.name}: {seeds.VARIABLE}={seed}, under {driver}")
        began = time.monotonic()
        status = _ended(argv, environment(folder, seed))
        took = f"({time.monotonic() - began:.1f} s)"
    if status == 0:
        out(f"{scenario.name}: holds {took}")
    else:
        again = f"./corral vm run {scenario.name} --seed {seed} --driver {shlex.quote(program)}"
        if contained:
            again += " --container"
        out(f"{scenario.name}: the driver ended with status {status} {took}; repeat with: {again}")
    return status


def found(program: str) -> str:
    """The driver's path; a relative one is also looked for from where `./corral` was called."""
    called_from = Path(os.environ.get("OLDPWD", "."))
    for name in (program, str(called_from / program)):
        path = shutil.which(name)
        if path is not None:
            return str(Path(path).absolute())
    raise VmError(f"{program}: there is no such program", hint="--driver: a NixOS test driver")


def _shown(driver: str) -> str:
    """What the driver says of its options."""
    try:
        done = subprocess.run(
            [driver, "--help"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=HELP_TIMEOUT_S,
            env=_clean(),
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise VmError(f"{driver} --help: {error}") from error
    return done.stdout


def arguments(shown: str, plan: Plan) -> list[str]:
    """The driver's arguments, by what its help shows. VmError when that is no driver's."""
    more = ["-o", str(plan.results)]
    if "--no-interactive" in shown:
        more.append("--no-interactive")  # some are wrapped to be so
    if "--global-timeout" in shown:
        more += ["--global-timeout", str(GLOBAL_TIMEOUT_S)]
    starts = [str(path) for path in plan.starts.values()]
    if "--vm-start-scripts" in shown:
        machines = ["--vm-names", *plan.starts, "--vm-start-scripts", *starts]
    elif "--start-scripts" in shown:
        machines = ["--start-scripts", *starts]
    elif "--config" in shown:
        return ["--config", str(_configured(plan)), *more]
    else:
        raise VmError(
            "the program is no NixOS test driver whose options are known",
            hint="its --help names none of --start-scripts, --vm-start-scripts, --config",
        )
    return [str(plan.script), *more, *machines, "--vlans", *plan.vlans]


def _configured(plan: Plan) -> Path:
    """The file that a driver of 2026 reads in place of options."""
    vms = {name: {"name": name, "start_script": str(path)} for name, path in plan.starts.items()}
    settings = {
        "vms": vms,
        "containers": {},
        "vlans": [int(number) for number in plan.vlans],
        "global_timeout": GLOBAL_TIMEOUT_S,
        "enable_ssh_backdoor": False,
        "test_script": str(plan.script),
    }
    file = plan.folder / "driver.json"
    file.write_text(json.dumps(settings), encoding="utf-8")
    return file


def start_script(folder: Path, name: str, hardware: Hardware) -> Path:
    """Writes the script that starts a machine; it keeps the disk that it finds."""
    base = hardware.image.disk
    create = ["qemu-img", "create", "-q", "-f", "qcow2", "-b", str(base), "-F", "raw", str(DISK)]
    keeper = [*RUN_MODULE, "tests.vm.keeper", str(os.getpid())]
    card = "eth0" if hardware.port else CUT
    machine = machine_argv(name, hardware, DISK, card)
    argv = shlex.join([*keeper, *machine])
    if hardware.port:
        joined = f'vde,id=net1,sock="$QEMU_VDE_SOCKET_{network.VLAN}"'
        argv += f" -netdev {joined} {shlex.join(hardware.port.card(CUT))}"
    script = folder / f"run-{name}-vm"
    words = {"name": name, "disk": DISK, "create": shlex.join(create), "argv": argv}
    script.write_text(SCRIPT.format(**words), encoding="utf-8")
    script.chmod(0o755)
    return script


def write_container_script(folder: Path, name: str, hardware: Hardware) -> Path:
    """Like `start_script`. The container ends when the driver's monitor socket closes."""
    hardware_file = folder / f"{name}.pickle"
    hardware_file.write_bytes(pickle.dumps(hardware))
    argv = shlex.join([*RUN_MODULE, "tests.vm.container_adapter", name, str(hardware_file)])
    script = folder / f"run-{name}-vm"
    script.write_text(f'#!/bin/sh\ncd "$TMPDIR" && exec {argv} "$@"\n', encoding="utf-8")
    script.chmod(0o755)
    return script


def _clean() -> dict[str, str]:
    """Without our own modules: the driver is a Python program of its own."""
    return {key: value for key, value in os.environ.items() if not key.startswith("PYTHON")}


def environment(folder: Path, seed: int) -> dict[str, str]:
    """Of the driver, which keeps its state where one of the first two says."""
    state = folder / "state"
    state.mkdir(exist_ok=True)
    own = {"XDG_RUNTIME_DIR": str(state), "TMPDIR": str(state), seeds.VARIABLE: str(seed)}
    return _clean() | own | {"PYTHONUNBUFFERED": "1"}


def _ended(argv: list[str], env: Mapping[str, str]) -> int:
    """The driver's exit status; its machines end with it, whatever ends it."""
    with subprocess.Popen(tethered(argv), stdin=subprocess.DEVNULL, env=env) as process:
        try:
            return exit_status(process.wait())
        except BaseException:
            process.kill()
            raise


def _remove_empty(folder: Path) -> None:
    with contextlib.suppress(OSError):
        folder.rmdir()
