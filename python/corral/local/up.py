"""`corral up`: run Redis and cowboy until Ctrl-C, and print replies as they arrive.

The directory is kept, so a message sent while only Redis ran is answered at the next start.
"""

import argparse
import asyncio
import shlex
import sys
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path

from corral.core.errors import CorralError
from corral.local import bridge_up, hints, up_options
from corral.local.checker.evidence import Seen
from corral.local.stack import own_agent
from corral.local.stack.console import run_console
from corral.local.stack.cowboy import REDIS, Deployment, Options
from corral.local.stack.crash_loops import run_watched
from corral.local.stack.lifecycle import announce, print_events, run_until_interrupted
from corral.local.stack.operator_env import leave_only, write_environment
from corral.local.stack.workload import Reader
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


def show(seen: Seen) -> None:
    """Print one reply or notice, with its turn id."""
    print(f"{seen.source}: {seen.outcome} ({seen.turn_id}): {seen.content!r}", flush=True)


async def up(settings: Settings) -> None:
    """Run the processes until cancelled."""
    # No sweep: the shell that sourced our `env` looks like a process of ours.
    deployment = Deployment(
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
    await run_watched(_serve(settings, deployment), deployment.supervisor)


async def _serve(settings: Settings, deployment: Deployment) -> None:
    async with deployment, AsyncExitStack() as closing:
        environment = write_environment(deployment)
        describe_console = await closing.enter_async_context(run_console(settings.directory))
        rest = [name for name in settings.processes if name != REDIS]
        if rest:
            await deployment.start(*deployment.name_processes(*rest))
        console = await describe_console()
        announce(settings.directory, deployment.agents[0])
        _print_usage(settings, deployment, environment, console)
        readers = [
            Reader(deployment.topology, agent, source, deployment.board, on_seen=show)
            for agent in deployment.agents
            for source in deployment.topology.sources[agent]["sources"]
        ]
        try:
            await asyncio.gather(
                *(reader.run() for reader in readers),
                print_events(deployment.supervisor),
                deployment.supervisor.failure(),
            )
        finally:
            for reader in readers:
                reader.stop()
            await deployment.stop()


def _print_usage(
    settings: Settings, deployment: Deployment, environment: Path, console: str
) -> None:
    agent = deployment.agents[0]
    sources = deployment.topology.sources[agent]["sources"]
    quick = "echo" if "echo" in sources else next(iter(sources))
    print(
        f"up: {' '.join(settings.processes)} ({deployment.server_kind}), "
        f"agent {', '.join(deployment.agents)}, sources {' '.join(sources)}; "
        f"logs in {deployment.supervisor.logs}; Ctrl-C ends it\n"
        f"{console}\n"
        "in another shell:\n"
        f"  {hints.program()} say --dir {shlex.quote(str(settings.directory))} hello\n"
        f"  source {shlex.quote(str(environment))}\n"
        f"  {hints.program('cowboy')} send {agent} {quick} --content hello\n"
        f"  {hints.program('cowboy')} status {agent}",
        flush=True,
    )


def main(argv: Sequence[str]) -> int:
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
    if given.bridge:
        return bridge_up.run_given(given)

    async def work() -> None:
        given.configuration.store(save=given.save)
        await up(_settings(given))

    return run_until_interrupted(given.dir, work, str(given.dir / "logs"))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
