"""`corral up --bridge` for programs, which may build the stack's options themselves."""

from collections.abc import Sequence

from corral.local import start, up_options
from corral.local.notes import escape_lines
from corral.local.stack import own_agent
from corral.local.stack.bridge import (
    BridgeStack,
    Options,
)
from corral.local.stack.mode import EMBEDDED, Mode
from corral.local.up import main as run_up
from corral.local.up import options_from


def parse(argv: Sequence[str]) -> Options:
    return options_from(up_options.parse(["--bridge", *argv]))


async def up(options: Options, mode: Mode = EMBEDDED) -> None:
    """Run all services until cancelled."""
    await start.run_parts(start.Parts.from_bridge(options), mode)


def print_usage(stack: BridgeStack, console: str = "") -> None:
    """Print how to talk to the agent, with a Matrix client and without one."""
    usage = start.format_bridge_usage(stack, console, is_new=True)
    summary = f"up: ready; logs in {stack.supervisor.logs}; Ctrl-C ends it"
    print(escape_lines(f"{summary}\n{usage}"), flush=True)


def main(argv: Sequence[str]) -> int:
    return run_up(["--bridge", *argv])


def run(options: Options) -> int:
    def prepare() -> start.Parts:
        if options.own:
            own_agent.save(options.own, options.directory)
        return start.Parts.from_bridge(options)

    return start.run_locked(options.directory, prepare, EMBEDDED)
