"""Find the deployment that `corral say` means, and choose the route to its agent."""

import argparse
import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from corral import programs
from corral.core.errors import UsageError
from corral.local.config.last_start import list_last_accounts
from corral.local.locating import lookup
from corral.local.saying.gateway import say_through_gateway
from corral.local.saying.inbox import say_in_inbox
from corral.local.saying.output import Output
from corral.local.saying.room import say_in_room
from corral.local.servers import wait
from corral.local.stack import lifecycle
from corral.local.stack.bridge import AGENT_NAME, START_TIMEOUT_S

STARTING_S = 5.0  # time for a `corral up` that has just started to take its lock
Route = Callable[[argparse.Namespace, Path, str, Output], Awaitable[None]]


async def say(given: argparse.Namespace, output: Output | None = None) -> None:
    """Write to a deployment's agent, or to the host's if there is no deployment."""
    directory = await _find_deployment(given.dir)
    sending: Awaitable[None]
    if directory is None:
        sending = say_through_gateway(given, None, given.agent, output or Output())
    else:
        send, default = await _choose_route(given, directory)
        sending = send(given, directory, given.agent or default, output or Output())
    try:
        await sending
    except wait.WaitTimeoutError:
        if output is not None and (output.parts or not output.message_id):
            raise  # it did not wait for the reply
        raise wait.WaitTimeoutError(
            f"no reply within {given.timeout_s:g} s (--timeout-s)",
            hint="the message is still being processed: trace it instead of resending it",
        ) from None


async def _choose_route(given: argparse.Namespace, directory: Path) -> tuple[Route, str]:
    """Wait until the deployment is ready. Return how to reach it, and its default agent."""
    if used := list_last_accounts(directory):
        account = used.get(given.agent) or next(iter(used.values()))
        raise UsageError(
            f"the agent is the Matrix account {account}, and `say` cannot log in as you",
            hint="write to it in your Matrix app; from a script, use a --webhook",
        )
    default = AGENT_NAME
    if not _started_by_a_program(directory):
        default = await wait.until_true(
            lambda: lifecycle.default_agent(directory), START_TIMEOUT_S, "`corral up` to be ready"
        )
    facts = directory / "facts.json"
    if facts.exists():
        return say_in_room, default
    if "GATEWAY_CONFIG" in programs.environment([directory], {}):
        return say_through_gateway, default
    return say_in_inbox, default


async def _find_deployment(chosen: Path | None) -> Path | None:
    """Return None for the host's services."""
    places = [chosen] if chosen else await asyncio.to_thread(lookup.list_places)
    is_host = not chosen and await asyncio.to_thread(lookup.has_host_services)

    def running() -> list[Path]:
        return [
            place for place in places if lifecycle.running(place) or _started_by_a_program(place)
        ]

    if not is_host or os.geteuid() != 0:  # root on a host does not wait for a `corral up`
        with suppress(wait.WaitTimeoutError):
            await wait.until_true(running, STARTING_S, "`corral up` to start")
    try:
        directory = await asyncio.to_thread(lookup.find_deployment, chosen)
    except UsageError:
        return None if is_host else places[0]  # the caller reports that nothing runs there
    if lookup.is_stopped(directory):
        raise await asyncio.to_thread(lookup.explain_stopped, directory)
    return directory


def _started_by_a_program(directory: Path) -> bool:
    """A BridgeStack that a program started has no lock file."""
    return (directory / "facts.json").exists() and not (directory / lifecycle.LOCK_FILE).exists()
