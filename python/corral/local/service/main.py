"""`corral service`: run a deployment of `corral up` as a systemd user service."""

import argparse
import asyncio
import os
import pwd
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Final

from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.core.http import proxies
from corral.core.text import printable
from corral.cowboy import planned_restart
from corral.local import hints
from corral.local.accounts import checks as account_checks
from corral.local.accounts import cross_signing
from corral.local.config import write
from corral.local.config.configuration import Configuration
from corral.local.config.edits import Target
from corral.local.locating import own_path
from corral.local.locating.lookup import Purpose, find_deployment
from corral.local.notes import escape_lines
from corral.local.servers.redis import write_private
from corral.local.servers.synapse import PYTHON_VARIABLE
from corral.local.service import nix_store
from corral.local.stack import daemon_faults, lifecycle, own_agent, unit_file
from corral.local.stack.mode import FAILURE_FILE, USAGE_FILE
from corral.local.stack.unit_file import UNIT, VARIABLES_FILE
from corral.local.starting import options as up_options
from corral.local.starting import reachability, take_over
from corral.local.starting.parser import NOW_HELP
from corral.local.starting.reporting import print_finding, report_checks
from corral.runner.protocol.restart_lock import announce_restart
from corral.runner.vendors.providers import find_key_provider

JOURNAL: Final = "journalctl --user -u corral"
LINGER_FOLDER: Final = Path("/var/lib/systemd/linger")
PROGRAM_KEYS: Final = ("preset", "model", "model_url", "url", "command", "kind")
# What Corral itself needs to start as it does in this shell. TMPDIR may not outlive the login.
KEPT: Final = (
    *(name for name in own_agent.INHERITED if name != "TMPDIR"),
    "PYTHONPATH",
    "CORRAL_ENTRY",
    PYTHON_VARIABLE,
)


def install(argv: Sequence[str]) -> int:
    """`argv` are options of `corral up`. They are saved, because the unit has none."""
    # With no option of `up`, use the installed service, or else an existing deployment.
    if all(word == "--now" for word in argv):
        argv = [*argv, "--dir", str(find_deployment(None, Purpose.MANAGE))]
    given = up_options.parse(argv, check_agents=False, command_name="service install")
    if given.check or given.is_plain:
        raise UsageError("a service takes none of PROCESS, --agent, --server and --check")
    installed = unit_file.read_directory()
    if installed not in (None, given.dir):
        raise UsageError(
            f"the service already runs {installed}",
            hint=f"to change it, use --dir {shlex.quote(str(installed))}; to replace it, first run "
            f"`{hints.program()} service uninstall`, which deletes the keys in {VARIABLES_FILE}",
        )
    configuration = given.configuration
    state = _read_state() if installed else {}
    if _is_called_by_service(state):
        adopt_variables(given.dir, [*KEPT, *proxies.VARIABLES])  # an agent has its own
    if given.only_adds:
        _keep_saved_values(given)
    _recall_variables(configuration)
    configuration = report_checks(configuration)
    variables = _collect_variables(configuration)
    used = {*variables, *KEPT, *proxies.VARIABLES}
    deleted = [name for name in unit_file.read_variables(given.dir) if name not in used]
    unit_file.check_variables(variables)
    origin = unit_file.read_origin() if installed else Path.cwd()
    text = unit_file.format_unit(given.dir, bridge=given.bridge, origin=origin)
    _systemctl("show-environment")  # without a user manager, fail before the service is written

    passwords = account_checks.ask_passwords(configuration.description, given.dir)
    # A running service holds the lock, and reads these files only when it starts.
    with nullcontext() if _has_process(state) else lifecycle.locked(given.dir):
        _print_replacements(configuration)
        account_checks.store_passwords(passwords)
        account_checks.plan_signing(configuration, given.consents, may_ask=True)
        if given.take_over:
            take_over.store_request(given.dir, configuration.description.accounts.values())
        has_changes = configuration.stored != configuration.tables
        write.store(configuration, print_finding, save=given.save or has_changes)
        write_private(given.dir / VARIABLES_FILE, unit_file.format_variables(variables))

    try:
        _enable_unit(text)
        _warn_of_garbage_collection(configuration, variables)
        _note(f"installed {unit_file.find_path()}")
        status = _restart_unit(state, configuration, now=given.now)
        if status == 0:
            _suggest_rehearsals(configuration)
        return status
    finally:
        sys.stdout.flush()  # so that these lines are the last in a pipe too
        for line in configuration.describe_removed("service", "install", deleted=deleted):
            _note(line)


def _suggest_rehearsals(configuration: Configuration) -> None:
    """Only a project with clones, of an agent with a sandbox, can be rehearsed."""
    program = f"{hints.program()} sandbox --dir {shlex.quote(str(configuration.directory))}"
    commands = [
        f"  {program} --agent {name} --project {shlex.quote(project)} -- make test"
        for name, agent in configuration.description.agents.items()
        for project, settings in agent.runner.get("projects", {}).items()
        if agent.sandbox and settings.get("checkout") != "shared"
    ]
    if commands:
        print("To find what the sandbox lacks, rehearse with your project's test command:")
        print(escape_lines("\n".join(commands)))


def _enable_unit(text: str) -> None:
    unit = unit_file.find_path()
    unit.parent.mkdir(parents=True, exist_ok=True)
    write_private(unit, text)
    unit.chmod(0o644)
    _systemctl("daemon-reload")
    _systemctl("enable", UNIT)
    os.sync()  # systemd does not flush the link that starts the unit at boot


def restart(*, now: bool = False) -> int:
    """Restart the service, unless it could not start with its configuration and saved variables."""
    directory = unit_file.read_directory()
    hint = f"run `{hints.program()} service install`"
    if directory is None:
        raise UsageError("the service is not installed", hint=hint)
    if not os.access(directory / VARIABLES_FILE, os.F_OK):
        raise UsageError(f"{directory / VARIABLES_FILE} is missing", hint=hint)
    state = _read_state()
    adopt_variables(directory, proxies.VARIABLES)  # a sandbox's plan depends on them
    argv = ["--dir", str(directory)]
    given = up_options.parse(argv, check_agents=False, command_name="service restart")
    configuration = given.configuration
    adopt_variables(directory, [*KEPT, *configuration.variable_names])
    report_checks(configuration)
    passwords = account_checks.ask_passwords(configuration.description, directory)
    with nullcontext() if _has_process(state) else lifecycle.locked(directory):
        account_checks.store_passwords(passwords)
        account_checks.plan_signing(configuration, given.consents, may_ask=True)
    return _restart_unit(state, configuration, now=now)


def _restart_unit(state: Mapping[str, str], configuration: Configuration, *, now: bool) -> int:
    """Make one job, which systemd completes even if the stop kills this process."""
    directory = configuration.directory
    if not _has_process(state):
        _note("starting it …")
    elif now:
        _note("restarting it, which interrupts running turns …")
    else:
        try:
            planned_restart.drain_agents(_find_control_sockets(directory), _note)
        except KeyboardInterrupt:
            _note("not restarted; new turns start again shortly. To skip the wait, add --now")
            return 130
        _note("restarting it …")
    if _is_called_by_service(state):
        # Not announced: the retry of a task that restarts the service could restart it again.
        _systemctl("restart", "--no-block", UNIT)
        print("The service is restarting.")
        return 0
    (directory / FAILURE_FILE).unlink(missing_ok=True)
    try:
        with announce_restart(path.parent for path in _find_control_sockets(directory).values()):
            _systemctl("restart", UNIT)
    except UnavailableError:
        if failure := _read_failure(directory):
            _note(failure)
        raise
    if cross_signing.has_terminal() and cross_signing.settle_service(directory):
        asyncio.run(account_checks.wait_for_invitations(directory))
    _warn_of_unreachable(configuration)
    return show_status()


def _warn_of_unreachable(configuration: Configuration) -> None:
    """The service's own warnings go to the journal."""
    described = configuration.description
    settings = None
    if described.remote_agents:
        with suppress(CorralError):  # it has not started, which its status shows
            settings = account_checks.load_bridge_settings(configuration.directory)
    asyncio.run(
        reachability.warn_of_unreachable(described.agents, settings, described.remote_agents)
    )


def _read_failure(directory: Path) -> str:
    try:
        return (directory / FAILURE_FILE).read_text(encoding="utf-8")
    except FileNotFoundError:
        return ""


def _find_control_sockets(directory: Path) -> dict[str, Path]:
    """Return those of the agents that run, which corral.toml may no longer list."""
    sockets = {}
    for base in (directory, directory / "agents"):  # without and with a bridge
        for socket in sorted(base.glob("run/*/control.sock")):
            agent = socket.parent.name
            if (base / "config" / agent).exists():  # else a killed daemon left it long ago
                sockets[agent] = socket
    return sockets


def _read_state() -> dict[str, str]:
    shown = _systemctl("show", "--property=ActiveState,SubState,UnitFileState,ControlGroup", UNIT)
    return dict(line.split("=", 1) for line in shown.splitlines())


def _has_process(state: Mapping[str, str]) -> bool:
    is_starting = state.get("SubState") == "start"
    return is_starting or state.get("ActiveState") in ("active", "deactivating")


def _is_called_by_service(state: Mapping[str, str]) -> bool:
    """Whether this process stops with the service, as the command of one of its agents does."""
    group = state.get("ControlGroup")
    if not group:
        return False
    lines = os.fsdecode(Path("/proc/self/cgroup").read_bytes()).splitlines()
    return any(Path(line.split(":", 2)[2]).is_relative_to(group) for line in lines)


def adopt_variables(directory: Path, dropped: Sequence[str]) -> None:
    """Give this process the service's saved variables, in place of its own `dropped` ones."""
    saved = unit_file.read_variables(directory)
    for name in dropped:
        os.environ.pop(name, None)
    os.environ.update(saved)


def _keep_saved_values(given: up_options.Invocation) -> None:
    """`--add` takes from this shell only what its flags name. It may have another key or PATH."""
    passed = given.configuration.variable_names
    named = []
    for edit in given.edits:
        if edit.target is Target.AGENT and edit.key == "env":
            named += edit.value
        elif edit.target is Target.PROJECT and edit.key == "token_env":
            named.append(edit.value)
    if given.sandbox_tools:
        named.append("PATH")
    for name, value in unit_file.read_variables(given.dir).items():
        if name in named:
            continue
        if name in passed and os.environ.get(name, value) != value:
            _note(f"{name} keeps its saved value; --env {name} takes this shell's")
        if name in (*passed, *own_agent.INHERITED):
            os.environ[name] = value
        elif name == PYTHON_VARIABLE:
            os.environ.setdefault(name, value)


def _recall_variables(configuration: Configuration) -> None:
    """An agent's variable that this shell lacks keeps its value from the last installation."""
    names = configuration.variable_names
    agents = configuration.description.agents.values()
    tokens = [name for agent in agents for name in agent.token_variables.values()]
    for name, value in unit_file.read_variables(configuration.directory).items():
        is_blank = name in os.environ and not os.environ[name].strip()
        if is_blank and value and name in names and (find_key_provider(name) or name in tokens):
            _note(f"{name} is empty in this shell, so it keeps its saved value")
            del os.environ[name]
    unit_file.recall_variables(configuration.directory, names)


def _collect_variables(configuration: Configuration) -> dict[str, str]:
    names = (*KEPT, *configuration.variable_names)
    network = proxies.collect_variables(unit_file.read_variables(configuration.directory))
    return {name: os.environ[name] for name in names if name in os.environ} | network


def _print_replacements(configuration: Configuration) -> None:
    agents = configuration.tables.get("agents", {})
    for name, old in configuration.file.tables.get("agents", {}).items():
        new = agents.get(name)
        if new is None:
            _note(f"this replaces the agent {name} ({_name_program(old)})")
        elif any(old.get(key) != new.get(key) for key in PROGRAM_KEYS):
            _note(f"agent {name}: {_name_program(new)} replaces {_name_program(old)}")


def _name_program(table: Mapping[str, Any]) -> str:
    """A command's arguments are left out, because they may hold a secret."""
    for key in PROGRAM_KEYS:
        if program := table.get(key):
            return str(program[0] if isinstance(program, list) else program)
    return "the demo agent"


def _note(message: str) -> None:
    print(f"service: {escape_lines(message)}", file=sys.stderr, flush=True)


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
    state = _read_state()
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
        if failure := _read_failure(directory):
            print(f"Its last start failed: {escape_lines(failure)}")
        if not _has_process(state):
            print(f"Start it with: {hints.program()} service restart")
        return 1
    problems = asyncio.run(account_checks.list_problems(directory))
    is_receiving = account_checks.can_receive(problems)
    if not is_receiving:
        print("It is running, but an account cannot receive messages.")
    for finding in problems:
        print(f"Warning: {printable(finding.text)}\n  Next step: {printable(finding.hint)}")
    damage = _list_damaged_agents(directory)
    steps = asyncio.run(cross_signing.list_next_steps(directory))
    steps += asyncio.run(account_checks.list_first_steps(directory))
    for line in (*damage, *steps):
        print(escape_lines(line))
    print((directory / USAGE_FILE).read_text(encoding="utf-8"), end="")
    return 0 if is_receiving and not damage else 1


def _list_damaged_agents(directory: Path) -> list[str]:
    problems = [_read_failure(directory)]
    for agent, socket in _find_control_sockets(directory).items():
        problems.append(asyncio.run(daemon_faults.explain_blocked(agent, socket, directory)))
    return [problem for problem in problems if problem]


def uninstall() -> int:
    directory = unit_file.read_directory()
    if directory is None:
        print("The service is not installed.")
        return 0
    # If the stop kills this process too, the files must be removed before it.
    is_caller_stopped = _is_called_by_service(_read_state())
    _systemctl("disable", UNIT)
    if not is_caller_stopped:
        _systemctl("stop", UNIT)
    unit_file.find_path().unlink()
    (directory / VARIABLES_FILE).unlink(missing_ok=True)
    if is_caller_stopped:
        _systemctl("stop", "--no-block", UNIT)  # systemd unloads the unit afterwards
    else:
        _systemctl("daemon-reload")
    print(f"Removed the service and its {VARIABLES_FILE}. The data is kept in {directory}")
    return 0


def _systemctl(*words: str) -> str:
    # `su` and cron do not set the runtime directory, through which systemctl finds the manager.
    environment = {"XDG_RUNTIME_DIR": f"/run/user/{os.geteuid()}", **os.environ}
    environment["PATH"] = own_path.build_path()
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
    if words[0] != "restart":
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
        actions.add_parser("restart", help="check its configuration, then restart or start it"),
        actions.add_parser("status", help="show its state and how to log in"),
        actions.add_parser("uninstall", help="stop and remove it, but keep its data"),
    ):
        action.add_argument("--dir", type=Path, help="fail if it runs another deployment")
    actions.choices["restart"].add_argument("--now", action="store_true", help=NOW_HELP)
    try:
        # `install` parses the options of `up`, which this parser does not have.
        if argv and argv[0] == "install":
            return install(argv[1:])
        given = parser.parse_args(argv)
        installed = unit_file.read_directory()
        if installed and find_deployment(given.dir, Purpose.MANAGE) != installed:
            raise UsageError(f"the service runs {installed}, not {given.dir}")
        if given.action == "restart":
            return restart(now=given.now)
        if given.action == "status":
            return show_status()
        return uninstall()
    except SystemExit as error:
        return 64 if error.code else 0
    except (CorralError, OSError) as error:
        _note(str(error))
        return getattr(error, "exit_code", 74)
