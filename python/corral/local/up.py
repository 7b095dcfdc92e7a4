"""`corral up`: run Redis and cowboy until Ctrl-C, and print replies as they arrive.

The directory is kept, so a message sent while only Redis ran is answered at the next start.
"""

import argparse
import asyncio
import shlex
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from corral.core.errors import CorralError
from corral.local import bridge_up, hints, up_options
from corral.local.stack import own_agent
from corral.local.stack.console import ConsoleSocket
from corral.local.stack.cowboy import REDIS, AgentStack, Options
from corral.local.stack.crash_loops import run_watched
from corral.local.stack.lifecycle import run_until_interrupted
from corral.local.stack.mode import EMBEDDED, Mode
from corral.local.stack.operator_env import leave_only, write_environment
from corral.local.stack.outbox import OutboxReader
from corral.local.stack.resident import Resident
from corral.local.up_options import PROCESSES


@dataclass(frozen=True)
class Settings:
    """The command-line options. Redis is always among the processes."""

    processes: tuple[str, ...]
    directory: Path
    agent: str
    server: str | None
    own: own_agent.OwnAgent | None = None
    agents: Mapping[str, own_agent.OwnAgent] = field(default_factory=dict)  # instead of `own`


def parse(argv: Sequence[str]) -> Settings:
    return _settings(up_options.parse(argv))


def _settings(given: argparse.Namespace) -> Settings:
    chosen = set(given.processes or PROCESSES) | {REDIS}
    ordered = tuple(name for name in PROCESSES if name in chosen)
    agents = given.configuration.description.agents
    return Settings(ordered, given.dir, given.agent, given.server, given.own, agents)


async def up(settings: Settings, mode: Mode = EMBEDDED) -> None:
    """Run the processes until cancelled."""
    # No sweep: the shell that sourced our `env` looks like a process of ours.
    deployment = AgentStack(
        Options(
            agent=settings.agent,
            server=settings.server,
            base=settings.directory,
            sweep=False,
            own=settings.own,
            agents=settings.agents,
        )
    )
    deployment.keep = True
    if settings.own and not settings.agents:
        own_agent.save(settings.own, settings.directory)
    first, *others = deployment.agents
    leave_only(first, deployment.topology, *others)
    await run_watched(_serve(settings, deployment, mode), deployment.supervisor)


async def _serve(settings: Settings, deployment: AgentStack, mode: Mode) -> None:
    async with deployment:
        environment = write_environment(deployment)
        rest = [name for name in settings.processes if name != REDIS]
        if rest:
            await deployment.start(*deployment.name_processes(*rest))
        directory, console = settings.directory, ConsoleSocket.open(settings.directory)
        usage = _format_usage(deployment, environment, console.link)
        greeting = mode.choose_greeting(directory, _summarise(settings, deployment), usage)
        supervisors = [deployment.supervisor]
        resident = Resident(directory, supervisors, console, deployment.agents[0], greeting)
        try:
            # A service prints no replies, so nothing here has to stay in memory.
            await (mode.stay(resident) if mode.is_service else _show_replies(deployment, resident))
        finally:
            await deployment.stop()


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


def _summarise(settings: Settings, deployment: AgentStack) -> str:
    sources = deployment.topology.sources[deployment.agents[0]]["sources"]
    return (
        f"up: {' '.join(settings.processes)} ({deployment.server_kind}), "
        f"agent {', '.join(deployment.agents)}, sources {' '.join(sources)}; "
        f"logs in {deployment.supervisor.logs}"
    )


def _format_usage(deployment: AgentStack, environment: Path, console: str) -> str:
    agent = deployment.agents[0]
    sources = deployment.topology.sources[agent]["sources"]
    quick = "echo" if "echo" in sources else next(iter(sources))
    return (
        f"Console: {console}\n"
        "in another shell:\n"
        f"  {hints.program()} say --dir {shlex.quote(str(deployment.base))} hello\n"
        f"  source {shlex.quote(str(environment))}\n"
        f"  {hints.program('cowboy')} send {agent} {quick} --content hello\n"
        f"  {hints.program('cowboy')} status {agent}"
    )


def main(argv: Sequence[str], *, owns_process: bool = False) -> int:
    """With `owns_process`, a deployment that has started replaces the calling program."""
    try:
        given = up_options.parse(argv)
    except SystemExit as error:
        return 64 if error.code else 0
    except CorralError as error:
        print(f"up: {error}", file=sys.stderr)
        return error.exit_code
    if given.check:
        text = f"# {given.configuration.file.path}\n{given.configuration.text}"
        sys.stdout.buffer.write(text.encode(errors="replace"))  # TOML is UTF-8 in every locale
        return 0
    mode = Mode(owns_process, given.service)
    if given.bridge:
        return bridge_up.run_given(given, mode)

    async def work() -> None:
        given.configuration.store(save=given.save)
        await up(_settings(given), mode)

    return run_until_interrupted(given.dir, work, str(given.dir / "logs"))


def run_program(argv: Sequence[str]) -> int:
    return main(argv, owns_process=True)


if __name__ == "__main__":
    sys.exit(run_program(sys.argv[1:]))
