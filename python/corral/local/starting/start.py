"""Start the parts of a deployment, print how to use them, and stop them at the end."""

import asyncio
import shlex
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from corral.local import hints
from corral.local.accounts import checks as account_checks
from corral.local.accounts import cross_signing
from corral.local.notes import print_note
from corral.local.servers import wait
from corral.local.servers.preloading import hold_program
from corral.local.servers.supervisor import Supervisor
from corral.local.stack import agent_host, daemon_faults, invitations
from corral.local.stack.bridge import (
    AGENT,
    BRIDGE,
    PERSON,
    POSTGRES,
    START_TIMEOUT_S,
    SYNAPSE,
    BridgeStack,
    Options,
)
from corral.local.stack.console import ConsoleSocket
from corral.local.stack.cowboy import READY_TIMEOUT_S, REDIS, AgentStack
from corral.local.stack.crash_loops import run_watched
from corral.local.stack.lifecycle import run_until_interrupted
from corral.local.stack.mode import EMBEDDED, USAGE_FILE, Mode
from corral.local.stack.operator_env import write_environment
from corral.local.stack.outbox import OutboxReader
from corral.local.stack.port_watch import PortWatch
from corral.local.stack.remote_side import RemoteSide
from corral.local.stack.resident import Resident
from corral.local.starting import reachability, stores, take_over


@dataclass(frozen=True)
class Parts:
    """Agents that run here, a bridge, or both. `processes` are the kinds that the agents need."""

    directory: Path
    default_agent: str
    agents: AgentStack | None
    processes: Sequence[str]
    bridge: BridgeStack | None = None
    remote: RemoteSide | None = None  # has the agents' gateway, if the bridge runs elsewhere

    @classmethod
    def from_bridge(cls, options: Options) -> Self:
        stack = BridgeStack(options)
        agents = stack.side.deployment if stack.side else None
        return cls(stack.base, options.choose_default_agent(), agents, agent_host.PROCESSES, stack)

    @property
    def supervisors(self) -> list[Supervisor]:
        return [part.supervisor for part in (self.bridge, self.agents) if part]


def run_locked(directory: Path, prepare: Callable[[], Parts], mode: Mode) -> int:
    """`prepare` is called once the directory is locked. Return the exit status."""

    async def work() -> None:
        with mode.record_failure(directory):
            await asyncio.to_thread(stores.check_stores, directory)
            parts = prepare()
            if parts.bridge:
                directory.chmod(0o711)  # PostgreSQL may run as another user
            await run_parts(parts, mode)

    return run_until_interrupted(directory, work, str(directory / "logs"))


async def run_parts(parts: Parts, mode: Mode) -> None:
    """Run until cancelled."""
    if (parts.bridge or parts.remote) and _is_restart(parts.directory):
        print_note("starting …")
    async with AsyncExitStack() as stops:
        if parts.bridge:
            stops.push_async_exit(parts.bridge)  # it stops its agents too
        elif parts.remote:
            await parts.remote.check_address()
            stops.push_async_callback(parts.remote.stop)
        elif parts.agents:
            stops.push_async_exit(parts.agents)
            stops.push_async_callback(parts.agents.stop)
        await run_watched(_serve(parts, mode), *parts.supervisors)


async def _serve(parts: Parts, mode: Mode) -> None:
    bridge = parts.bridge
    agents = parts.agents
    is_plain = not (bridge or parts.remote)
    is_receiving = True
    is_new = False
    if agents:
        has_others = bridge is not None and len(bridge.settings.agents) > len(agents.agents)
        daemon_faults.stop_refusing_daemons(agents, has_other_agents=has_others)
    if bridge:
        await _prepare_bridge(bridge, mode)
        is_receiving = await _start_bridge(bridge, parts, mode)
        if bridge.options.has_synapse and not invitations.are_all_invited(bridge):
            from corral.local.stack import trial_room  # it loads aiohttp, which a restart avoids

            is_new = await trial_room.set_up(bridge)
    elif agents:
        if not is_plain:
            _print_starting(parts.directory, *parts.processes)
        await _start_agents(agents, parts.processes, is_plain=is_plain)
    await asyncio.to_thread(stores.record_stores, parts.directory)
    damage = await _find_damaged_agents(parts, mode)
    await reachability.warn_of_unreachable(
        agents.own_agents if agents else {},
        bridge.settings if bridge else None,
        bridge.list_remote_agents() if bridge else (),
    )

    console = ConsoleSocket.open(parts.directory)
    steps = await cross_signing.list_next_steps(parts.directory) if bridge else []
    state = "running, with a step left" if steps else "ready"
    if damage:
        state = f"running, but {' and '.join(damage)} cannot work"
        steps = [*damage.values(), *steps]
    if not is_receiving:
        state = "running, but an account cannot receive messages"
    summary = f"up: {state}; logs in {parts.supervisors[0].logs}"
    usage = f"Console: {console.link}"
    if bridge:
        usage = format_bridge_usage(bridge, usage, is_new=is_new)
        steps += await _list_first_steps(bridge)
    elif parts.remote:
        usage = "\n".join([*parts.remote.explain_usage(), usage])
    elif agents:
        summary = _summarise(agents, parts.processes)
        usage = _format_usage(agents, usage)
    greeting = mode.choose_greeting(parts.directory, summary, usage, steps)

    resident = Resident(parts.directory, parts.supervisors, console, parts.default_agent, greeting)
    if agents and is_plain and not mode.is_service:
        await _show_replies(agents, resident)
    else:  # no replies are printed, so nothing here has to stay in memory
        await mode.stay(resident)


async def _list_first_steps(stack: BridgeStack) -> list[str]:
    if stack.options.has_synapse:
        return []
    if not _is_restart(stack.base):
        return account_checks.explain_usage(stack.settings)
    return await account_checks.list_first_steps(stack.base, may_record=True)


async def _find_damaged_agents(parts: Parts, mode: Mode) -> dict[str, str]:
    if parts.agents is None:
        return {}
    stopped = daemon_faults.explain_stopped(parts.agents, parts.directory)
    if stopped:
        mode.store_failure(parts.directory, "\n".join(stopped.values()))
    return stopped | await daemon_faults.check_running(parts.agents, parts.directory)


async def _start_agents(agents: AgentStack, processes: Sequence[str], *, is_plain: bool) -> None:
    """`is_plain` means that neither a bridge nor a gateway runs."""
    await agents.__aenter__()  # starts Redis; `run_parts` has arranged the exit
    if is_plain:  # the others write their own
        write_environment(agents)
    if kinds := [kind for kind in processes if kind != REDIS]:
        timeout_s = READY_TIMEOUT_S if is_plain else START_TIMEOUT_S
        await agents.start(*agents.name_processes(*kinds), timeout_s=timeout_s)


async def _prepare_bridge(stack: BridgeStack, mode: Mode) -> None:
    if not stack.options.has_synapse:
        await account_checks.check_first_start(stack, is_service=mode.is_service)
    await PortWatch.from_stack(stack).wait_until_free()
    stack.known_databases = await asyncio.to_thread(stores.list_databases, stack.base)
    await asyncio.to_thread(stores.remove_unfinished_homeserver, stack.base)
    await asyncio.to_thread(invitations.reset_if_new, stack)
    await asyncio.to_thread(stack.postgres.prepare, durable=True)


async def _start_bridge(stack: BridgeStack, parts: Parts, mode: Mode) -> bool:
    """Start all processes. Return whether every agent can receive messages."""
    status = {} if stack.options.has_synapse else account_checks.watch_logins(stack)
    watch = PortWatch.from_stack(stack)
    # The bridge runs last. It would count a server that is still starting as an outage.
    with hold_program(stack.supervisor, BRIDGE, _list_bridge_modules(stack)):
        await _start_dependencies(stack, parts, watch)
        _print_starting(stack.base, BRIDGE)
        await cross_signing.apply_plan(stack.base)
        await watch.check()
    await watch.start(BRIDGE, stack.start)
    if stack.options.has_synapse:
        await account_checks.warn_of_spellings(stack)
        return True
    return await account_checks.check_logins(stack, status, is_service=mode.is_service)


def _list_bridge_modules(stack: BridgeStack) -> list[str]:
    modules = ["corral.core.logs", "corral.bridge.service"]
    if stack.settings.encryption:
        modules += ["corral.bridge.encryption.rooms", "corral.bridge.encryption.service"]
    return modules


async def _start_dependencies(stack: BridgeStack, parts: Parts, watch: PortWatch) -> None:
    """Start everything that the bridge needs, at the same time where possible.

    The bridge's process, whose program must be held, imports its code meanwhile.
    """

    async def start_in_order(*names: str) -> None:
        for name in names:
            if name not in stack.processes:
                continue
            _print_starting(stack.base, name)
            await watch.start(name, stack.start)
            if name == POSTGRES:
                await take_over.apply_request(stack.base, stack.postgres.dsn("bridge"))

    async def start_agents() -> None:
        await start_in_order(AGENT)
        if parts.agents:
            _print_starting(parts.directory, *parts.processes)
            await _start_agents(parts.agents, parts.processes, is_plain=False)
        # Synapse takes longest. Any earlier, the bridge's imports would take its share of the CPU.
        stack.supervisor.launch(BRIDGE)

    if not stack.options.has_synapse:
        stack.supervisor.launch(BRIDGE)
    if stack.options.synapse_database == "postgres":
        steps = [start_in_order(POSTGRES, SYNAPSE)]
    else:
        steps = [start_in_order(SYNAPSE), start_in_order(POSTGRES)]
    await wait.run_together([*steps, start_agents()])


def _is_restart(directory: Path) -> bool:
    return (directory / USAGE_FILE).exists()


def _print_starting(directory: Path, *names: str) -> None:
    """Only the first start, which creates the databases, is slow enough to show its progress."""
    if not _is_restart(directory):
        print_note(f"starting {', '.join(names)} …")


async def _show_replies(deployment: AgentStack, resident: Resident) -> None:
    readers = [
        OutboxReader(deployment.topology, agent, source)
        for agent in deployment.agents
        for source in deployment.topology.sources[agent]["sources"]
    ]
    try:
        await asyncio.gather(EMBEDDED.stay(resident), *(reader.run() for reader in readers))
    finally:
        for reader in readers:
            reader.stop()


def _summarise(deployment: AgentStack, processes: Sequence[str]) -> str:
    sources = deployment.topology.sources[deployment.agents[0]]["sources"]
    return (
        f"up: {' '.join(processes)} ({deployment.server_kind}), "
        f"agent {', '.join(deployment.agents)}, sources {' '.join(sources)}; "
        f"logs in {deployment.supervisor.logs}"
    )


def _format_usage(deployment: AgentStack, console: str) -> str:
    agent = deployment.agents[0]
    sources = deployment.topology.sources[agent]["sources"]
    quick = "echo" if "echo" in sources else next(iter(sources))
    return (
        f"{console}\n"
        "in another shell:\n"
        f"  {hints.program()} say --dir {shlex.quote(str(deployment.base))} hello\n"
        f"  source {shlex.quote(str(deployment.base / 'env'))}\n"
        f"  {hints.program('cowboy')} send {agent} {quick} --content hello\n"
        f"  {hints.program('cowboy')} status {agent}"
    )


def _explain_trial(stack: BridgeStack, *, is_new: bool) -> list[str]:
    password = stack.facts["password"] + ("" if is_new else " (unless you changed it)")
    agent = stack.options.choose_default_agent()
    mention = stack.settings.localpart(agent) if agent in stack.settings.agents else agent
    return [
        "Log in with any Matrix client:",
        f"  homeserver {stack.homeserver.url}   user {PERSON}   password {password}",
        f"  in the room 'Try the bridge', write: @{mention} hello",
        f"  agents: {', '.join(stack.ghosts)}",
        "Or, in another shell:",
        f"  {hints.program()} say --dir {shlex.quote(str(stack.base))} hello",
    ]


def format_bridge_usage(stack: BridgeStack, console: str, *, is_new: bool) -> str:
    if stack.options.has_synapse:
        lines = _explain_trial(stack, is_new=is_new)
    elif is_new:
        lines = account_checks.explain_usage(stack.settings)
    else:
        accounts = [str(agent.account) for agent in stack.settings.agents.values()]
        lines = [f"Agents: {', '.join(accounts)}"]
    if console:
        lines.append(console)
    for name, hook in stack.settings.webhooks.items():
        url = stack.webhook_url(name)
        secret = shlex.quote(str(hook.secret_file))
        how = f"{url}, signed for {hook.auth} with the secret in {secret}"
        if hook.auth == "bearer":
            how = f'curl {url} -H "Authorization: Bearer $(cat {secret})" -d hello'
        lines.append(f"Webhook {name}:\n  {how}")
    return "\n".join(lines)
