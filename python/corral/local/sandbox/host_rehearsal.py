"""`corral sandbox --project` on a NixOS host: rehearse in a transient copy of the runner's unit."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, cast

from corral.core.cli import EXIT_INTERRUPTED
from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.cowboy.cli.common import settings_of_host
from corral.cowboy.host_isolation import isolate_agent
from corral.cowboy.runner_plans import build_plans
from corral.local.sandbox.rehearsal_runs import (
    find_source,
    print_remark,
    print_results,
    run_rehearsal,
)
from corral.runner.environment import Inheritance, for_runs
from corral.runner.network.hosts import LOCAL_NAMES
from corral.runner.planning.host_facts import FACTS_FILE, list_isolated
from corral.runner.python_command import build_python_command
from corral.runner.rehearsal.results import Remedy
from corral.runner.rehearsal.running_runner import check_runner
from corral.runner.rehearsal.stage import Setup
from corral.runner.sandbox.confinement import Sandbox

# These settings run the daemon, or name what systemd would delete after the rehearsal.
_LIFECYCLE: Final = re.compile(
    "Exec(Condition|Reload|Start|Stop)|KillMode|Notify|PIDFile|Restart|RuntimeDirectory|Standard"
    "|Type|Watchdog|X-"
)
_SETUP_FAILURES: Final = range(200, 246)  # systemd's own exit statuses
_ADVICE: Final = {
    Remedy.HOST: "Add {value} to {agent}.egress.allowedHosts.",
    Remedy.READABLE: "Add {value} to {agent}.sandbox.readable.",
    Remedy.WRITABLE: "Add {value} to {agent}.sandbox.writable.",
    Remedy.TOOLS: "Add its package to {agent}.path.",
    Remedy.SCRIPT: "Set {project}.environment_script = {value};",
    Remedy.IGNORED_FILE: "If the agent may read it, add {value} to {project}.copy_ignored.",
    Remedy.TOKEN: "Put the token in a file that only root reads, and set {project}.tokenFile.",
    Remedy.SSH_KEY: "A forge's token also serves an SSH remote: set {project}.tokenFile.",
}


def rehearse_in_unit(
    config: Path, agent: str | None, project: str | None, command: Sequence[str]
) -> int:
    """`config` has a folder for each agent. Raises `CorralError` and `OSError`."""
    agent = _choose_agent(config, agent)
    if project is None or os.geteuid() != 0:
        hint = "sudo corral sandbox --project NAME -- COMMAND"
        raise UsageError("on a NixOS host, this needs root and --project", hint=hint)
    runner = f"cowboy-runner-{agent}.service"
    shown = subprocess.run(["systemctl", "cat", runner], capture_output=True, check=False)
    unit = f"corral-rehearsal-{agent}-{os.getpid()}.service"
    properties = list(list_properties(os.fsdecode(shown.stdout), unit))
    if shown.returncode or not any(line.startswith("User=") for line in properties):
        raise UnavailableError(f"{runner} is missing or masked", hint=f"systemctl cat {runner}")
    # A fixed description keeps the command out of the journal.
    words = ["systemd-run", f"--unit={unit}", f"--description=Rehearsal of agent {agent}"]
    words += ["--quiet", "--collect", "--pipe", "--wait"]
    words += [f"--property={line}" for line in (*properties, "KillMode=mixed")]
    order = json.dumps([agent, project, *command]).encode()  # systemd would expand arguments
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        done = subprocess.run([*words, *build_python_command(__name__)], input=order, check=False)
    finally:
        subprocess.run(["systemctl", "stop", unit], capture_output=True, check=False)
    if done.returncode in _SETUP_FAILURES:
        problem = "systemd could not provide the runner's secrets, user or namespace"
        raise UnavailableError(problem, hint=f"journalctl -u {unit}")
    return done.returncode


def _choose_agent(config: Path, agent: str | None) -> str:
    isolated = list(list_isolated(config))
    if agent is None and len(isolated) == 1:
        return isolated[0]
    if agent is None or agent not in isolated:
        problem = f"--agent must name an isolated agent: {', '.join(isolated) or 'there is none'}"
        raise UsageError(problem, hint="see services.cowboy.agents.NAME.isolate")
    return agent


def list_properties(text: str, unit: str) -> Iterator[str]:
    """Yield the service settings of a unit's files, for a transient `unit`."""
    specifiers = {"%%": "%", "%d": f"/run/credentials/{unit}", "%S": "/var/lib", "%t": "/run"}
    section = ""
    for line in map(str.strip, text.replace("\\\n", " ").split("\n")):
        if line.startswith("["):
            section = line
        elif section == "[Service]" and line[:1].isalpha() and not _LIFECYCLE.match(line):
            setting = "=".join(part.strip() for part in line.split("=", 1))
            yield re.sub("%.", lambda match: specifiers.get(match[0], match[0]), setting)


def main() -> None:
    """The transient unit runs this as the agent's user."""
    agent, project, *command = json.load(sys.stdin)
    try:
        setup = _build_setup(agent, project, command)
        report = run_rehearsal(setup)
        results = report.results
        restart = f"Run: systemctl restart cowboy-runner-{agent}"
        results += check_runner(setup, settings_of_host().runner_socket(agent), restart)
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)
    except (CorralError, OSError) as error:
        print_remark(str(error).removeprefix("sandbox: "))
        sys.exit(getattr(error, "exit_code", 74))
    word = partial(word_remedy, agent, project)
    failure = "Fix these, run nixos-rebuild switch, and repeat."
    status = print_results(results, word, failure=failure)
    if report.unsaved_check:
        option = f"services.cowboy.agents.{agent}.runner.projects.{project}.check"
        value = _quote_for_nix(report.unsaved_check)
        print_remark(f"to test each pull request with this command, set {option} = {value};")
    sys.exit(status)


def _build_setup(agent: str, project: str, command: Sequence[str]) -> Setup:
    settings = settings_of_host()
    file = settings.sources_path(agent)
    unit = Inheritance(for_runs(os.environ))
    inherited = isolate_agent(agent, settings, file.with_name(FACTS_FILE), unit)
    inherited.reload()
    plans = build_plans(settings.load_sources(agent), inherited.variables, forges=inherited.forges)
    source, plan = find_source(agent, plans, project, file)
    if problem := inherited.find_token_problem(project):
        raise UsageError(f"services.cowboy.agents.{agent}.runner.projects.{project}: {problem}")
    sandbox = cast("Sandbox", inherited.sandbox).plan
    return Setup(
        agent=agent,
        source=source,
        plan=plan,
        sandbox=sandbox,
        channels=settings.channels_path(agent),
        scratch=sandbox.home.parent,
        project=project,
        command=command,
    )


def word_remedy(agent: str, project: str, remedy: Remedy, value: str) -> str:
    option = f"services.cowboy.agents.{agent}"
    name, _, port = value.rpartition(":")
    if remedy is Remedy.HOST and name in LOCAL_NAMES:
        service = f"services.cowboy.hostServices.NAME.port = {port}"
        return f'Set {service}, and add "NAME" to {option}.hostServices.'
    return _ADVICE[remedy].format(
        value=_quote_for_nix(value), agent=option, project=f"{option}.runner.projects.{project}"
    )


def _quote_for_nix(value: str) -> str:
    return json.dumps(value, ensure_ascii=False).replace("${", r"\${")
