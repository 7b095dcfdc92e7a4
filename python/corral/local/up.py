"""`corral up`: turn a description into the parts of a deployment, and run them until Ctrl-C.

The directory is kept, so a message sent while only Redis ran is answered at the next start.
"""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from corral.core.errors import CorralError
from corral.local.accounts import checks as account_checks
from corral.local.config import last_start, write
from corral.local.locating import own_path
from corral.local.notes import print_error, print_note
from corral.local.stack import agent_host, bridge
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.cowboy import REDIS, AgentStack, Options
from corral.local.stack.mode import Mode
from corral.local.stack.operator_env import leave_only
from corral.local.stack.remote_side import RemoteSide
from corral.local.starting import options as up_options
from corral.local.starting import start, take_over
from corral.local.starting.command_line import hide_arguments
from corral.local.starting.options import Invocation
from corral.local.starting.parser import PROCESSES
from corral.local.starting.reporting import print_finding


def options_from(given: Invocation) -> bridge.Options:
    described = given.configuration.description
    settings = dict(described.bridge or {})
    return bridge.Options(
        given.dir,
        described.synapse_database or last_start.find_synapse_database(given.dir),
        settings,
        # None starts the echo agent, and an empty mapping does not.
        agents=None if bridge.AGENT_NAME in described.demo_agents else {},
        gateway=bool(described.agents) or agent_host.AGENT_NAME in described.demo_agents,
        own=described.agents.get(agent_host.AGENT_NAME),
        a2a=settings["agents"][A2A_NAME] if A2A_NAME in described.remote_agents else {},
        own_agents=described.agents,
        gateway_settings=described.gateway,
        synapse_settings=described.synapse,
        default_agent=described.default_agent,
        has_synapse=not described.accounts,
    )


def _build_agents(given: Invocation) -> start.Parts:
    # No sweep: the shell that sourced our `env` looks like a process of ours.
    deployment = AgentStack(
        Options(
            agent=given.agent,
            server=given.server,
            base=given.dir,
            sweep=False,
            own=given.own,
            agents=given.configuration.description.agents,
        )
    )
    deployment.keep = True
    first, *others = deployment.agents
    leave_only(first, deployment.topology, *others)
    chosen = {REDIS, *(given.processes or PROCESSES)}
    processes = tuple(name for name in PROCESSES if name in chosen)
    return start.Parts(given.dir, first, deployment, processes)


def _build_parts(given: Invocation, passwords: Mapping[Path, str]) -> start.Parts:
    """Write the files of the parts that the description names. The caller holds the lock."""
    described = given.configuration.description
    write.store(given.configuration, print_finding, save=given.save)
    account_checks.store_passwords(passwords)
    if given.consents or not given.service:  # a service follows the plan of its installation
        account_checks.plan_signing(given.configuration, given.consents, may_ask=not given.service)
    if given.take_over:
        take_over.store_request(given.dir, described.accounts.values())
    if described.agents_only:
        side = RemoteSide(given.dir, described.agents, described.gateway)
        first = described.default_agent
        return start.Parts(given.dir, first, side.deployment, agent_host.PROCESSES, remote=side)
    if described.bridge is None:
        return _build_agents(given)
    return start.Parts.from_bridge(options_from(given))


def main(argv: Sequence[str], *, owns_process: bool = False) -> int:
    """With `owns_process`, a deployment that has started replaces the calling program."""
    try:
        given = up_options.parse(argv)
        for setting, entries in given.configuration.removed.items():  # the start may fail
            print_note(f"{setting} no longer has {', '.join(entries)}")
        if given.check:
            text = f"# {given.configuration.file.path}\n{given.configuration.text}"
            sys.stdout.buffer.write(text.encode(errors="replace"))  # TOML is UTF-8 in every locale
            return 0
        passwords = {}
        if not (given.service and account_checks.has_been_ready(given.dir)):
            passwords = account_checks.ask_passwords(given.configuration.description, given.dir)
    except SystemExit as error:
        return 64 if error.code else 0
    except CorralError as error:
        print_error(error)
        return error.exit_code
    removals = given.configuration.describe_removed("up", "--save")
    mode = Mode(owns_process, given.service, tuple(f"up: {line}" for line in removals))
    writable: list[Path] = []
    for agent in given.configuration.description.agents.values():
        if plan := agent.sandbox_plan:
            writable += [*plan.writable, *plan.workplaces]
    with own_path.restrict_path([given.dir], writable):
        return start.run_locked(given.dir, lambda: _build_parts(given, passwords), mode)


def run_program(argv: Sequence[str]) -> int:
    return main(hide_arguments(argv), owns_process=True)


if __name__ == "__main__":
    sys.exit(run_program(sys.argv[1:]))
