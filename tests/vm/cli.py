"""`./corral vm`: run VM scenarios, or boot a host and open a shell."""

import argparse
import os
import shlex
import signal
import sys
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

from corral.core.errors import CorralError
from tests import seeds
from tests.vm import broken, nixos_driver, scenario
from tests.vm.accel import VARIABLE, Accel
from tests.vm.image import image
from tests.vm.machine import Machine
from tests.vm.scenario import Scenario, named, own, say

START_TIMEOUT = timedelta(minutes=5)  # for a user's own host, until its shell is handed over
# One that is started again and again is "activating" whenever it is looked at.
NOT_UP = (
    "systemctl list-units --plain --no-legend --type=service --state=activating,failed"
    " | awk '{print $1 \": does not run; journalctl -u \" $1}'"
)
# Each line is a shell of its own, which goes on where the last one was.
REMEMBER = (
    "set +eu; state=/run/corral-vm-shell; if [ -e $state ]; then . $state; fi;"
    " {{ eval {line}; }} 2>&1; status=$?; {{ declare -p | grep -v '^declare -[a-zA-Z]*r';"
    " declare -f; printf 'cd %q\\n' \"$PWD\"; }} >$state; exit $status"
)


def parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser(prog="./corral vm", description=__doc__, allow_abbrev=False)
    commands = top.add_subparsers(dest="command", required=True, metavar="COMMAND")
    commands.add_parser("list", help="list the scenarios")
    build = commands.add_parser("image", help="build the guest image if it is missing")
    build.add_argument("--rebuild", action="store_true", help="rebuild an existing image")
    contained = argparse.ArgumentParser(add_help=False)
    contained.add_argument(
        "--container", action="store_true", help="use containers, which are faster than VMs"
    )
    run = commands.add_parser("run", help="run scenarios", parents=[contained])
    run.add_argument("scenario", nargs="+", choices=scenario.names(), metavar="SCENARIO")
    run.add_argument("--seed", type=int, help="repeat a run (default: random)")
    run.add_argument("--driver", metavar="PROGRAM", help="a NixOS test driver to run them under")
    prove = commands.add_parser(
        "prove", help="check that the scenarios detect mutations", parents=[contained]
    )
    prove.add_argument("guarantee", nargs="*", metavar="G1…G8", help="default: all")
    prove.add_argument("--seed", type=int, help="random seed")
    prove.add_argument("--side-by-side", type=int, default=1, metavar="N", help="parallel runs")
    debug = commands.add_parser(
        "debug", help="open a root shell on a scenario's host", parents=[contained]
    )
    debug.add_argument("scenario", choices=scenario.names(), metavar="SCENARIO")
    debug.add_argument("--seed", type=int, help="random seed")
    host = commands.add_parser(
        "host", help="boot your own host and open a root shell", parents=[contained]
    )
    host.add_argument("file", type=Path, help="its NixOS module, such as examples/single-host.nix")
    return top


def main(arguments: Sequence[str]) -> int:
    chosen = parser().parse_args(arguments)
    # A polite end clears up as Control-C does.
    for polite in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(polite, signal.default_int_handler)
    if getattr(chosen, "container", False):
        os.environ[VARIABLE] = Accel.CONTAINER.value
    seed = getattr(chosen, "seed", None)
    seed = seeds.choose() if seed is None else seed
    try:
        match chosen.command:
            case "list":
                return _list()
            case "image":
                say(str(image(say, rebuild=chosen.rebuild).folder))
                return 0
            case "run":
                return _run(chosen.scenario, seed, chosen.driver)
            case "prove":
                return broken.main(chosen.guarantee, seed, chosen.side_by_side, say)
            case "host":
                # This program runs in the repository, wherever it was called.
                there = Path(os.environ.get("OLDPWD", ".")) / chosen.file
                return _shell(own(there if there.exists() else chosen.file), seed, until_up=True)
            case _:
                return _shell(named(chosen.scenario), seed)
    except CorralError as error:
        say(f"corral: {error}")
        return error.exit_code


def _list() -> int:
    for name in scenario.names():
        text = (scenario.SCENARIOS / f"{name}.py").read_text(encoding="utf-8")
        first = text.removeprefix('"""').splitlines()[0].rstrip('"')
        say(f"{name:<14} {first}")
    return 0


def _run(names: Sequence[str], seed: int, driver: str | None) -> int:
    """Runs all of them; 0 when each holds, else as the first that does not."""
    if driver is not None:
        ended = [nixos_driver.run(named(name), seed, driver) for name in names]
        return next((status for status in ended if status), 0)
    failed = [run for name in names if (run := scenario.run(named(name), seed))]
    return 1 if failed else 0


def _shell(wanted: Scenario, seed: int, *, until_up: bool = False) -> int:
    """Boots the machines, without a script, and hands their consoles over; at once, or when all is
    up that comes up."""
    with scenario.prepared(wanted, seed) as run:
        run.names()
        run.start_all()
        for machine in run.machines:
            machine.succeed("true")
            if until_up:
                _, state = machine.execute(
                    "systemctl is-system-running --wait", timeout=START_TIMEOUT
                )
                say(f"{state.strip() or 'not up yet'}: systemctl says so of the whole host")
                say(machine.execute(NOT_UP)[1].rstrip() or "every service that should run does")
        say("a root shell of the machine; end with exit or Control-D (the machine is then gone)")
        if len(run.machines) == 1 and run.machines[0].hand_over():
            return 0
        if len(run.machines) > 1:
            shown = " and ".join(f"@{machine.name}" for machine in run.machines)
            say(f"there are several: {shown} lead from one to another")
        _converse({f"@{one.name}": one for one in run.machines}, sys.stdin.fileno())
    return 0


def _converse(machines: dict[str, Machine], terminal: int) -> None:
    """Line by line: the console has no echo, so this terminal's own editing serves."""
    machine = next(iter(machines.values()))
    while machine.booted:
        if os.isatty(terminal):
            sys.stdout.write(f"{machine.name}# ")
            sys.stdout.flush()
        line = sys.stdin.readline()
        if not line or line.strip() == "exit":
            return
        if line.strip() in machines:
            machine = machines[line.strip()]
            continue
        status, out = machine.debug(REMEMBER.format(line=shlex.quote(line.strip())))
        sys.stdout.write(out)
        if status:
            say(f"(exit status {status})")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
