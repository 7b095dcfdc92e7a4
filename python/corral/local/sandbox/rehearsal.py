"""`corral sandbox --project`: rehearse with a deployment's saved settings, and name each fix."""

import contextlib
import io
import json
import shlex
import sys
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from corral.core.errors import UsageError
from corral.core.http import proxies
from corral.core.text import printable
from corral.cowboy.config import SourcesFile, load_sources, parse_sources
from corral.cowboy.runner_plans import build_plans
from corral.local import hints, terminal
from corral.local.config.configuration import Configuration
from corral.local.config.declarations import AGENT_SETTINGS
from corral.local.config.write import save_check
from corral.local.sandbox.host_offers import offer_hosts
from corral.local.sandbox.rehearsal_runs import (
    find_source,
    print_remark,
    print_results,
    run_rehearsal,
)
from corral.local.servers import config_files
from corral.local.service import main as service
from corral.local.stack import topology, unit_file
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.own_agent import OwnAgent
from corral.local.starting import options as up_options
from corral.local.starting.reporting import print_finding
from corral.runner.environment import Inheritance
from corral.runner.network.hosts import Host
from corral.runner.protocol.names import CLONES_FOLDER
from corral.runner.rehearsal.checks import Report
from corral.runner.rehearsal.results import Remedy
from corral.runner.rehearsal.running_runner import check_runner
from corral.runner.rehearsal.stage import Setup
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.vendors.providers import find_key_provider

_LISTS: Final = {
    Remedy.HOST: "allowed_hosts",
    Remedy.READABLE: "sandbox_readable",
    Remedy.WRITABLE: "sandbox_writable",
}


def rehearse_project(
    directory: Path, stored: SandboxPlan, project: str, command: Sequence[str]
) -> int:
    """`stored` is the plan of the last start. Raises `CorralError` and `OSError`."""
    offered: set[Host] = set()
    while True:
        configuration = read_configuration(directory)
        setup = _build_setup(configuration, stored, project, command)
        report = run_rehearsal(setup)
        new = [host for host in dict.fromkeys(report.refused) if host not in offered]
        offered.update(new)
        network = setup.sandbox.network
        if not (network and offer_hosts(setup.sandbox, network, new)):
            break
    status = _print_report(report, configuration, setup)
    if report.unsaved_check:
        _offer_check(configuration, setup)
    return status


def _offer_check(configuration: Configuration, setup: Setup) -> None:
    """Offer to save the rehearsed command as the project's check."""
    sys.stdout.flush()
    project = setup.project
    if not terminal.has_terminal():
        flag = f"--project-check {shlex.quote(f'{project}={setup.check}')}"
        print_remark(f"to save the command, repeat this in a terminal, or start with --add {flag}")
        return
    terminal.discard_input()  # the command may have made the terminal type an answer
    question = f"Save the command as the check that tests each pull request of {project}"
    if setup.saved_check:
        question += f", in place of `{setup.saved_check}`"
    if terminal.ask_yes_or_no(printable(f"{question}? [y/N] ")):
        save_check(configuration.directory, setup.agent, project, setup.check, print_finding)
        print_remark("the agent has the check after its restart")


def read_configuration(directory: Path) -> Configuration:
    """Return what the next start would run. This process takes on a service's variables."""
    if directory == unit_file.find_service():
        service.adopt_variables(directory, proxies.VARIABLES)
    with contextlib.redirect_stderr(io.StringIO()):  # a start's notes
        given = up_options.parse([f"--dir={directory}"], check_agents=False)
    return given.configuration


def _build_setup(
    configuration: Configuration, stored: SandboxPlan, project: str, command: Sequence[str]
) -> Setup:
    name = stored.home.name
    agent = configuration.description.agents.get(name)
    if agent is None or not agent.sandbox or agent.isolate != bool(stored.network):
        problem = f"{configuration.file.path} gives {name} another sandbox than its last start did"
        raise UsageError(problem, hint="restart it, and add --save to any flags")
    sandbox = agent.plan_sandbox()
    if sandbox.network and stored.network:  # this shell may lack the key that closes them
        closed = (*sandbox.network.closed, *stored.network.closed)
        sandbox = replace(sandbox, network=replace(sandbox.network, closed=closed))
    side = _locate_agents(configuration)
    sources = _read_sources(name, agent, side)
    clones = configuration.directory / CLONES_FOLDER
    if project in agent.forges:
        agent.check_token(project)
    inherited = _read_variables(agent, stored)
    plans = build_plans(sources, inherited.variables, clones=clones, forges=inherited.forges)
    chat = {key: plan for key, plan in plans.items() if key == topology.CHAT_SOURCE}
    source, plan = find_source(name, chat, project, configuration.file.path)
    return Setup(
        agent=name,
        source=source,
        plan=plan,
        sandbox=sandbox,
        channels=side / "state" / name / "channels",
        scratch=configuration.directory,
        project=project,
        command=command,
    )


def _locate_agents(configuration: Configuration) -> Path:
    if configuration.description.bridge is None:
        return configuration.directory
    return configuration.directory / "agents"


def _read_sources(name: str, agent: OwnAgent, side: Path) -> SourcesFile:
    path = side / "config" / name / "sources.json"
    if config_files.edited(path):
        print_remark(f"your edited {path} has the project's settings")
        return load_sources(path, agent=name)
    sources = topology.render({name: topology.OWN_SOURCES})["agents"][name]["sources_json"]
    agent.configure(sources)
    return parse_sources(json.dumps(sources))


def _read_variables(agent: OwnAgent, stored: SandboxPlan) -> Inheritance:
    """The agent has the PATH of its start, whatever this shell has."""
    given = agent.select_variables()
    if path := stored.variables.get("PATH"):
        given["PATH"] = path
    for name in agent.env:
        if name not in given and not find_key_provider(name):
            print_remark(f"warning: the agent gets {name}, which this shell lacks")
    inheritance = Inheritance(
        given=given,
        env_files=[Path(file) for file in agent.env_files],
        required=[name for name in agent.env if name in given],
        sandbox=Sandbox(agent.plan_sandbox()),
    )
    inheritance.reload()
    return inheritance


def _print_report(report: Report, configuration: Configuration, setup: Setup) -> int:
    """Return the exit status."""
    path = configuration.file.path
    applying = "Changed settings and new hosts apply from the agent's next start."
    restart = f"To restart it, stop `{hints.program()} up` and start it again."
    if configuration.directory == unit_file.find_service():
        applying = f"To apply new settings or hosts, run: {hints.program()} service restart"
        restart = f"Run: {hints.program()} service restart"
    socket = _locate_agents(configuration) / "run" / setup.agent / "runner.sock"
    return print_results(
        [*report.results, *check_runner(setup, socket, restart)],
        partial(_word_remedy, configuration=configuration, setup=setup),
        failure=f"Fix these and repeat. Settings go under [agents.{setup.agent}] in {path}.",
        success=applying,
    )


def _word_remedy(remedy: Remedy, value: str, configuration: Configuration, setup: Setup) -> str:
    place = f"--dir {shlex.quote(str(configuration.directory))}"
    start = f"start the agent anew: {hints.program()} up {place} --save --add"
    if configuration.directory == unit_file.find_service():
        start = f"run: {hints.program()} service install --add"
    names = list(configuration.description.agents)
    flagged = AGENT_NAME if AGENT_NAME in names else names[0]
    text = json.dumps(value, ensure_ascii=False)
    project = f"projects.{setup.project} (inside its braces, if any)"
    if remedy in _LISTS:
        setting = _LISTS[remedy]
        flag = AGENT_SETTINGS[setting].flag.name
        if setup.agent != flagged:
            return f"Add {text} to {setting}."
        return f"Add {text} to {setting}, or {start} {flag} {shlex.quote(value)}"
    if remedy is Remedy.TOOLS:
        if setup.agent != flagged:
            return "Add its installation to sandbox_readable, and restart with it on the PATH."
        return f"In a shell that has it on the PATH, {start} --sandbox-tools"
    if remedy is Remedy.SSH_KEY:
        command = f"{hints.program()} sandbox {place} --agent {setup.agent}"
        return f"Run: {command} --ssh-key {shlex.quote(value)}"
    if remedy is Remedy.TOKEN:
        advice = f"Export one as {value}. Add to {project}: token_env = {text}"
        if setup.agent != flagged:
            return f"{advice}, which needs isolate = true."
        return f"{advice}, or {start} --isolate --project-token {setup.project}={value}"
    if remedy is Remedy.SCRIPT:
        return f"Add to {project}: environment_script = {text}"
    return f"If the agent may read it, add to {project}: copy_ignored = [{text}]"
