"""`corral service`: run a deployment of `corral up` as a systemd user service."""

import argparse
import os
import pwd
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.local import account_up, hints, nix_store, unit_file, up_options
from corral.local.config.file import Configuration
from corral.local.lookup import find_deployment
from corral.local.servers.redis import write_private
from corral.local.servers.synapse import PYTHON_VARIABLE
from corral.local.stack import lifecycle, own_agent
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.mode import USAGE_FILE
from corral.local.unit_file import UNIT, VARIABLES_FILE

JOURNAL: Final = "journalctl --user -u corral"
LINGER_FOLDER: Final = Path("/var/lib/systemd/linger")
# What Corral itself needs to start as it does in this shell. TMPDIR may not outlive the login.
KEPT: Final = (
    *(name for name in own_agent.INHERITED if name != "TMPDIR"),
    *("PYTHONPATH", "CORRAL_ENTRY", PYTHON_VARIABLE),
)


def install(argv: Sequence[str]) -> int:
    """`argv` are options of `corral up`. They are saved, because the unit has none."""
    argv = argv or ["--dir", str(find_deployment(None))]
    given = up_options.parse(argv, check_agents=False, command_name="service install")
    if given.check or given.processes or given.server or given.agent != AGENT_NAME:
        raise UsageError("a service takes none of PROCESS, --agent, --server and --check")
    installed, unit = unit_file.read_directory(), unit_file.find_path()
    if installed not in (None, given.dir):
        raise UsageError(
            f"the service already runs {installed}",
            hint=f"run `{hints.program()} service uninstall` first; it keeps the data",
        )
    configuration: Configuration = given.configuration
    variables = _collect_variables(configuration)
    text = unit_file.format_unit(given.dir, bridge=given.bridge)
    _systemctl("show-environment")
    passwords = account_up.ask_passwords(configuration.description, given.dir)
    if installed:
        print("service: restarting it, which interrupts running turns", file=sys.stderr, flush=True)
        _systemctl("stop", UNIT)
    with lifecycle.locked(given.dir):
        account_up.store_passwords(passwords)
        configuration.store(save=given.save or configuration.stored != configuration.tables)
        write_private(given.dir / VARIABLES_FILE, unit_file.format_variables(variables))
    unit.parent.mkdir(parents=True, exist_ok=True)
    write_private(unit, text)
    unit.chmod(0o644)
    _systemctl("daemon-reload")
    _systemctl("enable", UNIT)
    os.sync()  # systemd does not flush the link that starts the unit at boot
    _warn_of_garbage_collection(configuration, variables)
    print(f"service: installed {unit}; starting it …", file=sys.stderr, flush=True)
    _systemctl("start", UNIT)
    return show_status()


def _collect_variables(configuration: Configuration) -> dict[str, str]:
    """An agent's variable that this shell lacks keeps its value from the last installation."""
    names = [name for agent in configuration.description.agents.values() for name in agent.env]
    for name, value in unit_file.read_variables(configuration.directory).items():
        if name in names:
            os.environ.setdefault(name, value)
    configuration.check_agents()
    return {name: os.environ[name] for name in (*KEPT, *names) if name in os.environ}


def _warn_of_garbage_collection(configuration: Configuration, variables: Mapping[str, str]) -> None:
    interpreter = [sys.executable, os.path.realpath(sys.executable)]
    path = nix_store.find_unrooted([*interpreter, *variables.values(), str(configuration.tables)])
    if path:
        print(
            f"service: warning: Nix's garbage collection may delete {path}, which the service uses."
            f"\n  Install its package into a profile. For Corral: {hints.NIX_INSTALL}."
            "\n  Then repeat this command outside any Nix shell.",
            file=sys.stderr,
        )


def show_status() -> int:
    """Return 0 if the service is ready, and 1 otherwise."""
    directory = unit_file.read_directory()
    if directory is None:
        print(f"The service is not installed. Install it with: {hints.program()} service install")
        return 1
    lines = _systemctl("show", "--property=ActiveState,SubState,UnitFileState", UNIT).splitlines()
    state = dict(line.split("=", 1) for line in lines)
    print(f"{UNIT}: {state['ActiveState']} ({state['SubState']}), {state['UnitFileState']}")
    print(f"Deployment: {directory}")
    user = pwd.getpwuid(os.geteuid()).pw_name
    if (LINGER_FOLDER / user).exists():
        print("Lingering: on")
    else:
        print(
            "Lingering: off. The service stops when you log out, and does not start at boot.\n"
            f"  Turn it on with: sudo loginctl enable-linger {shlex.quote(user)}"
        )
    if state["ActiveState"] != "active":
        print(f"It is not ready. For the cause, run: {JOURNAL}")
        return 1
    print((directory / USAGE_FILE).read_text(encoding="utf-8"), end="")
    return 0


def uninstall() -> int:
    directory = unit_file.read_directory()
    if directory is None:
        print("The service is not installed.")
        return 0
    _systemctl("disable", "--now", UNIT)
    unit_file.find_path().unlink()
    (directory / VARIABLES_FILE).unlink(missing_ok=True)
    _systemctl("daemon-reload")
    print(f"Removed the service and its {VARIABLES_FILE}. The data is kept in {directory}")
    return 0


def _systemctl(*words: str) -> str:
    # `su` and cron do not set the runtime directory, through which systemctl finds the manager.
    environment = {"XDG_RUNTIME_DIR": f"/run/user/{os.geteuid()}", **os.environ}
    argv = ["systemctl", "--user", "--no-pager", *words]
    try:
        done = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
    except OSError as error:
        raise UnavailableError(
            f"cannot run systemctl: {error.strerror}",
            hint="without systemd, run `corral up --service` under your own supervisor",
        ) from None
    if done.returncode == 0:
        return done.stdout
    hint = f"see {JOURNAL}"
    if words[0] != "start":
        hint = "log in directly, or start your systemd with: sudo loginctl enable-linger $USER"
    problem = done.stderr.strip().partition("\n")[0]
    raise UnavailableError(f"systemctl --user {words[0]} failed: {problem}", hint=hint)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} service",
        description="Run a deployment of `corral up` as a systemd user service.",
        allow_abbrev=False,
    )
    actions = parser.add_subparsers(dest="action", required=True)
    actions.add_parser("install", help="start it now and at boot; takes the options of `up`")
    for action in (
        actions.add_parser("status", help="show its state and how to log in"),
        actions.add_parser("uninstall", help="stop and remove it, but keep its data"),
    ):
        action.add_argument("--dir", type=Path, help="fail if it runs another deployment")
    try:
        if argv and argv[0] == "install":
            return install(argv[1:])
        given = parser.parse_args(argv)
        installed = unit_file.read_directory()
        if given.dir and installed not in (None, given.dir.resolve()):
            raise UsageError(f"the service runs {installed}, not {given.dir}")
        return show_status() if given.action == "status" else uninstall()
    except SystemExit as error:
        return 64 if error.code else 0
    except (CorralError, OSError) as error:
        print(f"service: {error}", file=sys.stderr)
        return getattr(error, "exit_code", 74)
