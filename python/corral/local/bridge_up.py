"""`corral up --bridge`: run a Matrix homeserver, the bridge and its agents until Ctrl-C.

The directory keeps accounts, rooms, jobs and tasks for the next start.
"""

import argparse
import asyncio
import shlex
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from corral.local import hints, up_options
from corral.local.config import file
from corral.local.servers.supervisor import Supervisor
from corral.local.stack import agent_host, own_agent
from corral.local.stack.bridge import (
    A2A_NAME,
    AGENT_NAME,
    BRIDGE,
    PERSON,
    START_TIMEOUT_S,
    BridgeStack,
    Options,
)
from corral.local.stack.console import run_console
from corral.local.stack.crash_loops import run_watched
from corral.local.stack.lifecycle import announce, print_events, run_until_interrupted


def parse(argv: Sequence[str]) -> Options:
    return options_from(up_options.parse(["--bridge", *argv]))


def options_from(given: argparse.Namespace) -> Options:
    configuration = getattr(given, "configuration", None) or file.configure_agent(given, given.own)
    described, directory = configuration.description, given.dir
    settings = {"merge_messages": _merges(directory), **(described.bridge or {})}
    return Options(
        directory,
        described.synapse_database or file.find_synapse_database(directory),
        settings,
        agents=None if AGENT_NAME in described.demo_agents else {},
        gateway=bool(described.agents) or agent_host.AGENT_NAME in described.demo_agents,
        own=described.agents.get(agent_host.AGENT_NAME),
        a2a=settings["agents"][A2A_NAME] if A2A_NAME in described.remote_agents else {},
        own_agents=described.agents,
        gateway_settings=described.gateway,
        synapse_settings=described.synapse,
        default_agent=described.default_agent,
    )


def _merges(directory: Path) -> bool:
    """Merging is on for a new deployment. An existing one keeps its setting."""
    config = file.read_generated(directory / "bridge.json")
    return not config or bool(config.get("merge_messages"))


def _default_agent(options: Options) -> str:
    if options.default_agent:
        return options.default_agent
    return A2A_NAME if options.a2a else agent_host.AGENT_NAME if options.own else AGENT_NAME


async def up(options: Options) -> None:
    """Run all services until cancelled."""
    async with BridgeStack(options) as stack, run_console(options.directory) as describe_console:
        supervisors = [stack.supervisor, *([stack.side.supervisor] if stack.side else [])]
        await run_watched(_serve(stack, supervisors, describe_console), *supervisors)


async def _serve(
    stack: BridgeStack,
    supervisors: Sequence[Supervisor],
    describe_console: Callable[[], Awaitable[str]],
) -> None:
    if stack.side is not None:
        print(f"up: starting {', '.join(agent_host.PROCESSES)} …", file=sys.stderr, flush=True)
        await stack.side.start(START_TIMEOUT_S)
    for name in stack.processes:
        print(f"up: starting {name} …", file=sys.stderr, flush=True)
        await stack.start(name)
    person = await stack.person()
    async with person:
        await stack.room(person)
    console = await describe_console()
    announce(stack.base, _default_agent(stack.options))
    print_usage(stack, console)
    await asyncio.gather(
        *(print_events(supervisor) for supervisor in supervisors),
        *(supervisor.failure() for supervisor in supervisors),
    )


def print_usage(stack: BridgeStack, console: str = "") -> None:
    """Print how to talk to the agent, with a Matrix client and without one."""
    print(
        f"up: ready; logs in {stack.supervisor.logs}; Ctrl-C ends it\n"
        "Log in with any Matrix client:\n"
        f"  homeserver {stack.homeserver.url}   user {PERSON}   "
        f"password {stack.facts['password']}\n"
        f"  in the room 'Try the bridge', write: @{_default_agent(stack.options)} hello\n"
        f"  agents: {', '.join(stack.ghosts)}\n"
        "Or, in another shell:\n"
        f"  {hints.program()} say --dir {shlex.quote(str(stack.base))} hello\n{console}".rstrip(),
        flush=True,
    )
    for name, hook in stack.settings.webhooks.items():
        url, secret = stack.webhook_url(name), shlex.quote(str(hook.secret_file))
        how = f"{url}, signed for {hook.auth} with the secret in {secret}"
        if hook.auth == "bearer":
            how = f'curl {url} -H "Authorization: Bearer $(cat {secret})" -d hello'
        print(f"Webhook {name}:\n  {how}", flush=True)


def main(argv: Sequence[str]) -> int:
    try:
        return run_given(up_options.parse(["--bridge", *argv]))
    except SystemExit as error:
        return 64 if error.code else 0


def run_given(given: argparse.Namespace) -> int:
    return run(options_from(given), lambda: given.configuration.store(save=given.save))


def run(options: Options, store: Callable[[], None] | None = None) -> int:
    """`store` writes the configuration, once the directory is locked."""
    logs = options.directory / "logs"

    async def work() -> None:
        options.directory.chmod(0o711)
        if store is not None:
            store()
        elif options.own:
            own_agent.save(options.own, options.directory)
        await up(options)

    return run_until_interrupted(
        options.directory, work, f"{logs / BRIDGE}.log and the others there"
    )
