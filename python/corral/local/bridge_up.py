"""`corral up --bridge`: run a Matrix homeserver, the bridge and its agents until Ctrl-C.

The directory keeps accounts, rooms, jobs and tasks for the next start.
"""

import argparse
import asyncio
import shlex
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from corral.core.errors import CorralError
from corral.local import account_up, hints, up_options
from corral.local.config import file, last_start
from corral.local.servers import ports
from corral.local.servers.redis import write_private
from corral.local.servers.supervisor import Supervisor
from corral.local.stack import agent_host, own_agent, trial_room
from corral.local.stack.bridge import (
    A2A_NAME,
    AGENT_NAME,
    BRIDGE,
    PERSON,
    POSTGRES,
    START_TIMEOUT_S,
    BridgeStack,
    Options,
)
from corral.local.stack.console import ConsoleSocket
from corral.local.stack.crash_loops import run_watched
from corral.local.stack.lifecycle import run_until_interrupted
from corral.local.stack.mode import EMBEDDED, Mode
from corral.local.stack.resident import Resident


def parse(argv: Sequence[str]) -> Options:
    return options_from(up_options.parse(["--bridge", *argv]))


def options_from(given: argparse.Namespace) -> Options:
    configuration = getattr(given, "configuration", None) or file.configure_agent(given, given.own)
    described = last_start.import_defaults(configuration.description, given.dir)
    settings = dict(described.bridge or {})
    return Options(
        given.dir,
        described.synapse_database or "sqlite",
        settings,
        agents=None if AGENT_NAME in described.demo_agents else {},
        gateway=bool(described.agents) or agent_host.AGENT_NAME in described.demo_agents,
        own=described.agents.get(agent_host.AGENT_NAME),
        a2a=settings["agents"][A2A_NAME] if A2A_NAME in described.remote_agents else {},
        own_agents=described.agents,
        gateway_settings=described.gateway,
        synapse_settings=described.synapse,
        default_agent=described.default_agent,
        has_synapse=not described.accounts,
    )


def _default_agent(options: Options) -> str:
    if options.default_agent:
        return options.default_agent
    return A2A_NAME if options.a2a else agent_host.AGENT_NAME if options.own else AGENT_NAME


async def up(options: Options, mode: Mode = EMBEDDED) -> None:
    """Run all services until cancelled."""
    async with BridgeStack(options) as stack:
        supervisors = [stack.supervisor, *([stack.side.supervisor] if stack.side else [])]
        await run_watched(_serve(stack, supervisors, mode), *supervisors)


async def _serve(stack: BridgeStack, supervisors: Sequence[Supervisor], mode: Mode) -> None:
    has_accounts = not stack.options.has_synapse
    if has_accounts:
        await account_up.check_first_start(stack)
    for name in stack.processes:
        if name != POSTGRES:
            await ports.wait_until_free(stack.port(name), name)
    await asyncio.to_thread(stack.postgres.prepare, durable=True)
    if stack.side is not None:
        print(f"up: starting {', '.join(agent_host.PROCESSES)} …", file=sys.stderr, flush=True)
        await stack.side.start(START_TIMEOUT_S)
    for name in stack.processes:
        print(f"up: starting {name} …", file=sys.stderr, flush=True)
        if has_accounts and name == BRIDGE:
            await account_up.start_bridge(stack, is_service=mode.is_service)
        else:
            await stack.start(name)
    is_new = not has_accounts and await trial_room.set_up(stack)
    console = ConsoleSocket.open(stack.base)
    usage = _format_usage(stack, f"Console: {console.link}", is_new=is_new)
    greeting = mode.choose_greeting(
        stack.base, f"up: ready; logs in {stack.supervisor.logs}", usage
    )
    agent = _default_agent(stack.options)
    await mode.stay(Resident(stack.base, supervisors, console, agent, greeting))


def print_usage(stack: BridgeStack, console: str = "") -> None:
    """Print how to talk to the agent, with a Matrix client and without one."""
    usage = _format_usage(stack, console, is_new=True)
    print(f"up: ready; logs in {stack.supervisor.logs}; Ctrl-C ends it\n{usage}", flush=True)


def _explain_trial(stack: BridgeStack, *, is_new: bool) -> list[str]:
    password = stack.facts["password"] + ("" if is_new else " (unless you changed it)")
    agent = _default_agent(stack.options)
    mention = stack.settings.localpart(agent) if agent in stack.settings.agents else agent
    return [
        "Log in with any Matrix client:",
        f"  homeserver {stack.homeserver.url}   user {PERSON}   password {password}",
        f"  in the room 'Try the bridge', write: @{mention} hello",
        f"  agents: {', '.join(stack.ghosts)}",
        "Or, in another shell:",
        f"  {hints.program()} say --dir {shlex.quote(str(stack.base))} hello",
    ]


def _format_usage(stack: BridgeStack, console: str, *, is_new: bool) -> str:
    if stack.options.has_synapse:
        lines = _explain_trial(stack, is_new=is_new)
    else:
        lines = account_up.explain_usage(stack.settings)
    lines += [console] if console else []
    for name, hook in stack.settings.webhooks.items():
        url, secret = stack.webhook_url(name), shlex.quote(str(hook.secret_file))
        how = f"{url}, signed for {hook.auth} with the secret in {secret}"
        if hook.auth == "bearer":
            how = f'curl {url} -H "Authorization: Bearer $(cat {secret})" -d hello'
        lines.append(f"Webhook {name}:\n  {how}")
    return "\n".join(lines)


def main(argv: Sequence[str]) -> int:
    try:
        return run_given(up_options.parse(["--bridge", *argv]), EMBEDDED)
    except SystemExit as error:
        return 64 if error.code else 0


def run_given(given: argparse.Namespace, mode: Mode) -> int:
    described = given.configuration.description
    try:
        passwords = account_up.ask_passwords(described, given.dir)
    except CorralError as error:
        print(f"up: {error}", file=sys.stderr)
        return error.exit_code

    def prepare() -> Options:
        given.configuration.store(save=given.save)
        account_up.store_passwords(passwords)
        if mode.is_service and not described.accounts:
            write_private(given.dir / last_start.REGISTRATION_CLOSED, "")
        return options_from(given)

    return _run(given.dir, prepare, mode)


def run(options: Options) -> int:
    def prepare() -> Options:
        if options.own:
            own_agent.save(options.own, options.directory)
        return options

    return _run(options.directory, prepare, EMBEDDED)


def _run(directory: Path, prepare: Callable[[], Options], mode: Mode) -> int:
    """`prepare` is called once the directory is locked."""

    async def work() -> None:
        directory.chmod(0o711)
        await up(prepare(), mode)

    see = f"{directory / 'logs' / BRIDGE}.log and the others there"
    return run_until_interrupted(directory, work, see)
