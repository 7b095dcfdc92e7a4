"""Run one scenario, a script that the NixOS test driver could also run.

A scenario is `scenarios/NAME.py`. Its host is `hosts/NAME.nix`, else the file named after the first
word of NAME, else `hosts/standard.nix`. A folder in place of that file defines several networked
VMs. A module in `specialisations/HOST/` is a specialisation of that host, to which a scenario can
switch. When a scenario fails, its diagnostics are saved in one folder.
"""

import contextlib
import functools
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any

from corral.core.errors import CorralError
from tests import seeds
from tests.vm import container, payload
from tests.vm.accel import Accel, boots, choose
from tests.vm.debian import VmError
from tests.vm.image import HERE, ROOT, Image, cache_folder, image
from tests.vm.machine import Machine, Say
from tests.vm.network import Hub, Port
from tests.vm.payload import Host
from tests.vm.qemu import Hardware, probe_argv
from tests.vm.settled import Settled, settled
from tests.vm.shell import MachineError

SCENARIOS = HERE / "scenarios"
NONE_YET = SCENARIOS / "none.py"  # of a host without a script
HOSTS = HERE / "hosts"
SPECIALISATIONS = HERE / "specialisations"
SERVERS = HERE / "servers.nix"
REPORTS = ROOT / "reports" / "vm"
STANDARD = "standard"
MACHINE = "machine"  # the name of one that is alone
FRESH = frozenset({"first_boot", "bridge_first_boot"})
ETC_SYSTEMD = "/etc/systemd/system"
COLLECT_TIMEOUT = timedelta(minutes=1)
NONE: Mapping[str, Settled] = {}
# What explains a failure; each is asked of the machine, if it still answers.
QUESTIONS = {
    "journal.txt": "journalctl --no-pager -o short-monotonic | tail -n 20000",
    "units.txt": "systemctl list-units --no-pager --all --full --type=service,socket,path",
    "failed.txt": "systemctl --failed --no-pager --full; systemctl list-jobs --no-pager",
    "processes.txt": "ps axo pid,ppid,user,stat,etimes,comm",
    "ledger.txt": "corral-vm ledger",
    "bridge.txt": "a2a-bridge doctor; a2a-bridge jobs list --limit 1000; corral-vm rooms",
    "gateway.txt": "GATEWAY_CONFIG=/etc/a2a-gateway/settings.json corral-gateway tasks --all",
    "sockets.txt": "ls -lAR /run/cowboy /run/cowboy-runner /run/tamq; df -h / /run",
}


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def names() -> list[str]:
    """Of all scenarios, in order."""
    return sorted(path.stem for path in SCENARIOS.glob("*.py") if path.stem != "__init__")


def host_file(scenario: str) -> Path:
    """Of that name, else of its first word, else the standard one; a folder is several."""
    of = (HOSTS / name for name in (scenario, scenario.partition("_")[0]))
    found = (path for one in of for path in (one.with_suffix(".nix"), one))
    return next((path for path in found if path.exists()), HOSTS / f"{STANDARD}.nix")


def machine_files(path: Path) -> dict[str, Path]:
    """The machines of a file or folder of `hosts`, by name."""
    if path.is_dir():
        return {file.stem: file for file in sorted(path.glob("*.nix"))}
    return {MACHINE: path}


def accel(scenario: Scenario, built: Image) -> Accel:
    """What its machines run on; one is started to find out, once after each boot."""
    argv = probe_argv(built.kernel, built.initrd)
    found = Accel.CONTAINER if scenario.contained else choose(lambda: boots(argv), cache_folder())
    if found is Accel.CONTAINER and (why := container.missing()):
        raise VmError(why)
    return found


@dataclass(frozen=True)
class Scenario:
    """A script and what its machines are, by name."""

    name: str
    script: Path
    hosts: Mapping[str, Host]
    fresh: bool = False  # begins with machines that were never started
    contained: bool = False  # its machines are containers
    reports: Path = REPORTS

    @property
    def several(self) -> bool:
        return len(self.hosts) > 1


def named(name: str, *, contained: bool = False) -> Scenario:
    """A scenario of the project."""
    files = machine_files(host_file(name))
    hosts = {machine: rendered(file) for machine, file in files.items()}
    return Scenario(name, SCENARIOS / f"{name}.py", hosts, name in FRESH, contained)


def own(file: Path) -> Scenario:
    """The host of somebody's own file, without a script. VmError when it is none."""
    if not file.is_file():
        raise VmError(f"{file}: no such file", hint="give the NixOS module of a host")
    try:
        host = rendered(file.resolve())
    except subprocess.CalledProcessError:
        raise VmError(
            f"{file}: is no host; the reason is above",
            hint="here are the options of this project, Synapse, PostgreSQL and NixOS' basics only",
        ) from None
    return Scenario(file.stem, NONE_YET, {MACHINE: host})


@functools.cache
def rendered(file: Path) -> Host:
    """The host of a Nix file, as text: units, users, files."""
    modules = (SPECIALISATIONS / file.stem).glob("*.nix") if file.parent == HOSTS else ()
    variants = {module.stem: render(file, module) for module in sorted(modules)}
    return render(file).model_copy(update={"specialisations": variants})


def render(file: Path, *more: Path, root: Path = ROOT) -> Host:
    """Render a host with the modules and the code of the checkout at `root`."""
    argv = [sys.executable, "-P", "-m", "tests.nix.render", str(file)]
    for module in (SERVERS, HERE / "tools.nix"):
        argv += ["--with", str(root / module.relative_to(ROOT))]
    for module in more:
        argv += ["--with", str(module)]
    env = os.environ | {"PYTHONPATH": f"{root / 'python'}:{root}"}
    done = subprocess.run(argv, cwd=root, env=env, stdout=subprocess.PIPE, check=True)
    return Host.model_validate_json(done.stdout)


@dataclass
class Run:
    """One run of a scenario with a seed. `folder` is its own, and is gone afterwards; `hardware` is
    that of each machine."""

    scenario: Scenario
    seed: int
    hardware: Mapping[str, Hardware]
    folder: Path
    out: Say = say
    lines: list[str] = field(default_factory=list)
    machines: list[Machine] = field(default_factory=list)
    over: bool = False

    @property
    def contained(self) -> bool:
        """As the scenario or the environment wants it."""
        return any(one.accel is Accel.CONTAINER for one in self.hardware.values())

    def say(self, line: str) -> None:
        self.lines.append(line)
        self.out(line)

    def names(self, frozen: Mapping[str, Settled] = NONE) -> dict[str, Any]:
        """What a script finds defined, as with the other driver."""
        self.machines = self.made(frozen)
        return {
            "__name__": "scenario",
            **{machine.name: machine for machine in self.machines},
            "machines": self.machines,
            "start_all": self.start_all,
            "subtest": self.subtest,
        }

    def made(self, frozen: Mapping[str, Settled] = NONE, prefix: str = "") -> list[Machine]:
        """New machines, off. MachineError when this run was ended already."""
        if self.over:
            raise MachineError(f"{self.scenario.name} was ended from outside")
        return [
            Machine(name, hardware, self.folder / f"{prefix}{name}", self.say, frozen.get(name))
            for name, hardware in self.hardware.items()
        ]

    def start_all(self) -> None:
        for machine in self.machines:
            machine.start()

    @contextlib.contextmanager
    def subtest(self, name: str) -> Iterator[None]:
        began = time.monotonic()
        try:
            yield
        except BaseException:
            self.say(f"FAILED: {name} ({time.monotonic() - began:.1f} s)")
            raise
        self.say(f"ok: {name} ({time.monotonic() - began:.1f} s)")

    def release(self) -> None:
        self.over = True
        for machine in self.machines:
            machine.release()


@contextlib.contextmanager
def prepared(scenario: Scenario, seed: int, out: Say = say) -> Iterator[Run]:
    """A run with its image, payloads and folder. CorralError says what is missing."""
    built = image(out)
    folder = Path(tempfile.mkdtemp(prefix="corral-vm-"))
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        ports: Mapping[str, Port] = {}
        if scenario.several:
            join = container.Switch if accel(scenario, built) is Accel.CONTAINER else Hub
            ports = stack.enter_context(contextlib.closing(join(folder, scenario.hosts))).ports
        one = Run(scenario, seed, equipped(scenario, built, folder, ports), folder, out)
        stack.callback(one.release)
        yield one


def equipped(
    scenario: Scenario, built: Image, folder: Path, ports: Mapping[str, Port]
) -> dict[str, Hardware]:
    """What each of its machines is started from, with the payload in `folder`."""
    kind = accel(scenario, built)
    hardware = {
        name: Hardware(built, folder / f"{name}.cpio", kind, ports.get(name))
        for name in scenario.hosts
    }
    for name, host in scenario.hosts.items():
        payload.initrd(built, host, cache_folder(), hardware[name].initrd, ports.get(name))
    return hardware


def prove_units(machine: Machine, host: Host) -> None:
    """The machine's units are those that were rendered, to the byte, and nothing overrides them."""
    names = sorted(host.unit_sha256)
    if not names:
        raise MachineError("the host has no units")
    quoted = [shlex.quote(name) for name in names]
    sums = machine.succeed(f"cd {ETC_SYSTEMD}; sha256sum {' '.join(quoted)}").splitlines()
    found = {name: digest for digest, name in (line.split("  ", 1) for line in sums)}
    for name in names:
        if found.get(name) != host.unit_sha256[name]:
            raise MachineError(f"{name} in the machine is not what was rendered")
    wanted = "Id,FragmentPath,DropInPaths,NeedDaemonReload"
    shown = machine.succeed(f"systemctl show -p {wanted} {' '.join(quoted)}")
    ours = {f"{ETC_SYSTEMD}/{name}" for name in host.dropins}
    for block in shown.strip().split("\n\n"):
        fields = dict(line.split("=", 1) for line in block.splitlines())
        own = fields["FragmentPath"] == f"{ETC_SYSTEMD}/{fields['Id']}"
        if (
            not own
            or set(fields["DropInPaths"].split()) - ours
            or fields["NeedDaemonReload"] != "no"
        ):
            raise MachineError(f"the machine runs another {fields['Id']}: {fields}")


def run(
    scenario: Scenario,
    seed: int,
    out: Say = say,
    begun: Callable[[Run], None] = lambda _: None,
) -> Path | None:
    """Runs a scenario. None when it holds; otherwise the folder that explains the failure.

    `begun` is told of the run, which `release` ends before its time, from another thread, too.
    """
    hosts = " ".join(host.host for host in scenario.hosts.values())
    out(f"{scenario.name}: {seeds.VARIABLE}={seed}, host {hosts}")
    with prepared(scenario, seed, out) as one:
        begun(one)
        began = time.monotonic()
        try:
            _execute(one)
        except Exception as error:
            one.say("".join(traceback.format_exception(error)).rstrip())
            return _report(one)
        out(f"{scenario.name}: holds ({time.monotonic() - began:.1f} s)")
        return None


def _execute(one: Run) -> None:
    script = one.scenario.script
    code = compile(script.read_text(encoding="utf-8"), str(script), "exec")
    os.environ[seeds.VARIABLE] = str(one.seed)  # where scripts look for it, with either driver
    defined = one.names(NONE if one.scenario.fresh or one.contained else _settled(one))
    one.start_all()
    for machine in one.machines:
        prove_units(machine, one.scenario.hosts[machine.name])
    exec(code, defined)  # noqa: S102 - that is what a test driver does


def _settled(one: Run) -> dict[str, Settled]:
    """This run's machines with everything up; booted and frozen when there are none."""

    def boot(places: dict[str, Path]) -> None:
        one.say("booting a machine until everything is up; it is then frozen, and reused")
        one.machines = one.made(prefix="boot-")
        try:
            one.start_all()
            for machine in one.machines:
                machine.wait_for_unit("multi-user.target")
                machine.succeed(
                    "test $(systemctl is-system-running --wait) = running",
                    timeout=timedelta(minutes=5),
                )
                prove_units(machine, one.scenario.hosts[machine.name])
            for machine in one.machines:
                machine.freeze(places[machine.name])
        finally:
            for machine in one.machines:
                machine.release()

    return settled(one.hardware, cache_folder(), boot)


def _report(one: Run) -> Path:
    """Keeps what explains a failure, and says how to repeat it."""
    name = one.scenario.name
    kept = one.scenario.reports / f"{name}-{one.seed}"
    shutil.rmtree(kept, ignore_errors=True)
    kept.mkdir(parents=True)
    for machine in one.machines:
        # What is of one of several is in a folder of its own.
        place = kept / machine.name if one.scenario.several else kept
        place.mkdir(exist_ok=True)
        _ask(machine, place)
    # Of "machine", or "boot-machine" when it got no further.
    for file in sorted(one.folder.glob("*/*")):
        if file.suffix in {".log", ".err", ".argv"}:
            place = kept / file.parent.name if one.scenario.several else kept
            place.mkdir(exist_ok=True)
            shutil.copyfile(file, place / file.name)
    how = " --container" if one.contained else ""
    command = f"./corral vm run{how} {name} --seed {one.seed}"
    (kept / "transcript.txt").write_text("".join(f"{line}\n" for line in one.lines))
    (kept / "seed.txt").write_text(f"{one.seed}\n")
    (kept / "repeat.txt").write_text(f"{command}\n")
    for machine_name, host in one.scenario.hosts.items():
        place = kept / machine_name if one.scenario.several else kept
        (place / "host.json").write_text(host.model_dump_json(indent=1))
    one.out(f"{name}: kept in {kept}; repeat with: {command}")
    return kept


def _ask(machine: Machine, kept: Path) -> None:
    for name, command in QUESTIONS.items():
        answer = "the machine did not answer\n"
        if machine.booted:
            with contextlib.suppress(CorralError, OSError, ValueError):
                status, answer = machine.debug(f"({command}) 2>&1", COLLECT_TIMEOUT)
                answer += f"(exit status {status})\n" if status else ""
        (kept / name).write_text(answer, encoding="utf-8")
