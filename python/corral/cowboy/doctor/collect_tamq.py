"""Collect the doctor's facts about TAMQ, for sources that wake a live session."""

import asyncio
from collections.abc import Mapping
from pathlib import Path

from corral.cowboy.config import SourceConfig, TamqRunner
from corral.cowboy.doctor.facts import TamqFacts
from corral.runner.runs.tamq_client import RequestError, send_request


def collect_sessions(
    sources: Mapping[str, SourceConfig], runner_socket: Path
) -> tuple[TamqFacts, ...]:
    """Collect facts for each `tamq` source. The runner's user is the owner of its socket."""
    wakers = {
        name: source.runner
        for name, source in sources.items()
        if isinstance(source.runner, TamqRunner)
    }
    return tuple(
        asyncio.run(_query_tamq(name, runner, _owner_uid(runner_socket)))
        for name, runner in wakers.items()
    )


async def _query_tamq(source: str, runner: TamqRunner, user: int | None) -> TamqFacts:
    facts = TamqFacts(source, runner.socket, runner.repo)
    try:
        await send_request(runner.socket, {"op": "ping"})
        page = await send_request(runner.socket, {"op": "endpoints", "repo": runner.repo})
    except RequestError as error:
        if error.code == "unauthorized":  # it is up, but serves only its own user
            owner = await asyncio.to_thread(_owner_uid, Path(runner.socket))
            are_known = owner is not None and user is not None
            return facts._replace(foreign=are_known and owner != user)
        if isinstance(error.__cause__, PermissionError):
            return facts._replace(hidden=True)
        return facts._replace(error="TAMQ is unreachable" if error.retryable else error.code)
    return facts._replace(live=len(page["endpoints"]))


def _owner_uid(path: Path) -> int | None:
    try:
        return path.stat().st_uid
    except OSError:
        return None
