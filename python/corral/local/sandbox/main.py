"""`corral sandbox`: run a command, such as a login, in an agent's sandbox."""

import argparse
import contextlib
import os
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn

from corral import programs
from corral.core import files
from corral.core.errors import CorralError, UsageError
from corral.core.http import proxies
from corral.cowboy import strictjson
from corral.local import hints
from corral.local.config import sandboxes
from corral.local.locating.lookup import find_deployment
from corral.local.sandbox import push_access
from corral.local.sandbox.host_offers import offer_hosts
from corral.local.servers.redis import write_private
from corral.local.stack import lifecycle
from corral.local.stack.location import PEOPLE_SUFFIX
from corral.local.stack.own_agent import INHERITED
from corral.local.starting.reporting import print_finding
from corral.runner.network.plan import LOGIN_SUFFIX, REFUSALS_SUFFIX, Egress
from corral.runner.network.refusals import take_refusals
from corral.runner.sandbox.confinement import COMMON_FOLDER, Grant, Sandbox, SandboxPlan
from corral.runner.sandbox.temporary import keep_on_disk
from corral.runner.supervision.processes import die_with_parent
from corral.runner.vendors.registry import VENDORS

INTERRUPTED: Final = 130
LOGINS: Final = {vendor.program: vendor.login_arguments for vendor in VENDORS}
LOGIN_VARIABLES: Final = {"NO_BROWSER": "1", "GEMINI_CLI_TRUST_WORKSPACE": "true"}  # as the presets
_RUN_IF_VISIBLE: Final = """command -v "$1" >/dev/null && exec "$@"
printf "sandbox: cannot run '%s': no such executable in the agent's sandbox\\n" "$1" >&2
echo "  if it is one of your tools, start the agent with --sandbox-tools" >&2
exit 64"""


def read_plan(directory: Path, agent: str | None) -> SandboxPlan:
    stored = sandboxes.list_stored(directory)
    if not stored:
        raise UsageError(f"no agent of {directory} has a sandbox", hint="start it with --sandbox")
    if agent is None and len(stored) == 1:
        (agent,) = stored
    if agent not in stored:
        raise UsageError(f"--agent must name an agent with a sandbox: {', '.join(stored)}")
    plan = strictjson.parse(SandboxPlan, files.read_text(stored[agent]))
    if os.path.realpath(plan.home.parent) != os.path.realpath(stored[agent].parent):
        command = f"{hints.program()} up --dir {shlex.quote(str(directory))}"
        raise UsageError(f"{directory} was restored or moved", hint=f"start it once: {command}")
    return plan


def _prepare_if_new(directory: Path) -> None:
    """Give a deployment that was never started its sandboxes, as the first start would."""
    has_state = any((directory / name).exists() for name in ("env", "state", "agents"))
    if has_state or lifecycle.running(directory):
        return
    from corral.local.config import write
    from corral.local.sandbox.rehearsal import read_configuration

    configuration = read_configuration(directory)
    if any(agent.sandbox for agent in configuration.description.agents.values()):
        with lifecycle.locked(directory):
            write.store(configuration, print_finding, save=False)


def build_login_command(plan: SandboxPlan) -> list[str]:
    arguments = LOGINS.get(Path(plan.program).name)
    if arguments is None:
        raise UsageError("--login is for the presets", hint="give the login command after --")
    return [plan.program, *arguments]


def execute_inside(
    plan: SandboxPlan, command: Sequence[str], *, logs_in: bool = False, shares_key: bool = False
) -> NoReturn:
    """Run a command with the agent's view. It works in the current shared project, if any."""
    sandbox = Sandbox(plan)
    enclosing = [
        place for place in plan.workplaces if Path.cwd().is_relative_to(os.path.realpath(place))
    ]
    directory = max(enclosing, default=plan.workplaces[0])  # a subfolder sorts after its parent
    search_path = plan.variables.get("PATH") or os.environ.get("PATH", os.defpath)
    sandbox.check()
    prefix = sandbox.build_prefix([plan.program], search_path, directory, Grant([directory]))
    command = ["/bin/sh", "-c", _RUN_IF_VISIBLE, "sandbox", *command]
    names = (*INHERITED, "TERM", "COLORTERM", *proxies.VARIABLES)
    variables = {name: os.environ[name] for name in names if name in os.environ}
    variables |= dict(sandbox.plan.variables) | sandbox.variables | LOGIN_VARIABLES
    common = _find_common_folder(plan) if shares_key else None
    if network := plan.network:
        log = network.records.with_suffix(f"{REFUSALS_SUFFIX}-{os.getpid()}")
        egress = Egress(refused=log, uses_keys=False, logs_in=logs_in)
        status = _run_command(sandbox, *sandbox.isolate(prefix, command, variables, egress))
        if logs_in and status == 0:
            write_private(network.records.with_suffix(LOGIN_SUFFIX), "")
        with contextlib.suppress(KeyboardInterrupt):
            offer_hosts(plan, network, take_refusals(log))
        _finish(plan, status, common)
    _finish(plan, _run_command(sandbox, *sandbox.isolate(prefix, command, variables, None)), common)


def _find_common_folder(plan: SandboxPlan) -> Path | None:
    folder = plan.home.with_suffix(PEOPLE_SUFFIX) / COMMON_FOLDER
    return folder if folder.exists() else None


def _finish(plan: SandboxPlan, status: int, common: Path | None) -> NoReturn:
    """With `common`, show the SSH key to the agent's other homes."""
    if common and status == 0:
        from corral.local.stack.shared_identity import copy_identity

        copy_identity(plan, plan.home, common)
    sys.exit(status)


def _run_command(sandbox: Sandbox, command: Sequence[str], variables: Mapping[str, str]) -> int:
    """Return the exit status, as a shell reports it."""
    status = INTERRUPTED
    is_isolated = sandbox.plan.network is not None
    with (
        keep_on_disk(sandbox.temporary_root, command) as words,
        contextlib.suppress(KeyboardInterrupt),
    ):
        status = subprocess.call(
            words, env=variables, close_fds=is_isolated, preexec_fn=die_with_parent
        )
    return status if status >= 0 else 128 - status


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} sandbox",
        description="Run a command in an agent's sandbox, with its private home.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--dir", type=Path, help="default: the deployment of this directory, or the service")
    add("--agent", metavar="NAME", help="whose sandbox; default: the only agent that has one")
    add(
        "--project",
        metavar="NAME",
        help="rehearse COMMAND or the saved check, a commit and a push in a new clone",
    )
    add("--login", action="store_true", help="log a preset's agent in with a subscription")
    add(
        "--ssh-key",
        nargs="*",
        metavar="HOST",
        help="make its SSH key and print the public half; HOST adds to its remotes' servers",
    )
    add("command", nargs="*", metavar="COMMAND", help="put -- before it")
    try:
        given = parser.parse_args(argv)
        has_command = bool(given.command) or given.project is not None
        actions = [given.login, given.ssh_key is not None, has_command]
        if actions.count(True) != 1:
            parser.error("expected either --login, --ssh-key, --project or -- COMMAND")
    except SystemExit as error:
        return 64 if error.code else 0
    try:
        try:
            directory = find_deployment(given.dir)
        except UsageError:
            if given.dir or not (config := programs.of_host().get("COWBOY_CONFIG_DIR")):
                raise
            from corral.local.sandbox.host_rehearsal import rehearse_in_unit

            return rehearse_in_unit(Path(config), given.agent, given.project, given.command)
        if given.project or not sandboxes.list_stored(directory):
            _prepare_if_new(directory)
        plan = read_plan(directory, given.agent)
        if given.project is not None:
            from corral.local.sandbox.rehearsal import rehearse_project

            return rehearse_project(directory, plan, given.project, given.command)
        if given.ssh_key is not None:
            command = push_access.build_key_command(plan, given.ssh_key)
            execute_inside(plan, command, shares_key=True)
        execute_inside(plan, given.command or build_login_command(plan), logs_in=given.login)
    except KeyboardInterrupt:
        return INTERRUPTED
    except (CorralError, OSError) as error:
        print(f"sandbox: {str(error).removeprefix('sandbox: ')}", file=sys.stderr)
        return getattr(error, "exit_code", 74)
