"""`corral up`: run Redis and cowboy until Ctrl-C, and print replies as they arrive.

The directory is kept, so a message sent while only Redis ran is answered at the next start.
"""

import argparse
import asyncio
import shlex
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

from corral.core.errors import CorralError
from corral.local import hints, up_options
from corral.local.checker.evidence import Seen
from corral.local.stack import own_agent
from corral.local.stack.console import run_console
from corral.local.stack.cowboy import REDIS, Deployment, Options
from corral.local.stack.crash_loops import run_watched
from corral.local.stack.lifecycle import announce, print_events, run_until_interrupted
from corral.local.stack.operator_env import leave_only, write_environment
from corral.local.up_options import PROCESSES


@dataclass(frozen=True)
class Settings:
    """The command-line options. Redis is always among the processes."""

    processes: tuple[str, ...]
    directory: Path
    agent: str
    server: str | None
    own: own_agent.OwnAgent | None = None


def parse(argv: Sequence[str]) -> Settings:
    return _settings(up_options.parse(argv))


def _settings(given: argparse.Namespace) -> Settings:
    chosen = set(given.processes or PROCESSES) | {REDIS}
    ordered = tuple(name for name in PROCESSES if name in chosen)
    return Settings(ordered, given.dir, given.agent, given.server, given.own)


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
        )
    )
    deployment.keep = True
    if settings.own:
        own_agent.save(settings.own, settings.directory)
    leave_only(settings.agent, deployment.topology)
    await run_watched(_serve(settings, deployment), deployment.supervisor)


async def _serve(settings: Settings, deployment: Deployment) -> None:
    async with deployment, AsyncExitStack() as closing:
        environment = write_environment(deployment)
        describe_console = await closing.enter_async_context(run_console(settings.directory))
        rest = [name for name in settings.processes if name != REDIS]
        if rest:
            await deployment.start(*rest)
        console = await describe_console()
        announce(settings.directory, settings.agent)
        _print_usage(settings, deployment, environment, console)
        readers = [deployment.reader(source, on_seen=show) for source in deployment.sources]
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
    agent, sources = settings.agent, " ".join(deployment.sources)
    quick = "echo" if "echo" in deployment.sources else next(iter(deployment.sources))
    print(
        f"up: {' '.join(settings.processes)} ({deployment.server_kind}), agent {agent}, "
        f"sources {sources}; logs in {deployment.supervisor.logs}; Ctrl-C ends it\n"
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
    if given.bridge:
        from corral.local import bridge_up  # slow to import

        return bridge_up.run(bridge_up.options_from(given))
    settings = _settings(given)
    return run_until_interrupted(
        settings.directory, lambda: up(settings), str(settings.directory / "logs")
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
