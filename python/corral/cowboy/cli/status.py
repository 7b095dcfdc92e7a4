"""Collect an agent's status from its daemon and from Redis."""

import asyncio
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from corral.core.control_socket import ask
from corral.core.errors import CorralError, UnavailableError
from corral.cowboy.settings import CowboySettings
from corral.cowboy.streams.admin_access import is_set_up, operator_endpoint

STATUS_TIMEOUT_S: Final = 5.0
REDIS_TIMEOUT_S: Final = 3.0
_REDIS_SILENT: Final = UnavailableError(f"Redis did not respond within {REDIS_TIMEOUT_S:g} s")


def collect_statuses(settings: CowboySettings, agents: Sequence[str]) -> list[dict[str, Any]]:
    """Return each agent's part of `cowboy status --json`.

    `sources` and `daemon` come from the daemon, or `error` has its failure. `redis` comes from the
    streams, or `redis_error` has that failure; both are absent if the daemon responded and Redis
    access is not configured. An agent is healthy only if its daemon reports every source as
    healthy, and has no `faults`.
    """
    with ThreadPoolExecutor(len(agents) or 1) as pool:  # each daemon may wait for a frozen peer
        reports = list(pool.map(partial(_ask_daemon, settings), agents))
    streams: dict[str, Any] = {}
    for report in reports:
        # Without an operator's credential, report only the daemon's status.
        if not report["error"] and not is_set_up(settings):
            continue
        if streams != {"redis_error": _REDIS_SILENT.as_dict()}:  # all agents share one Redis
            streams = _status_from_redis(settings, report["agent"])
        report.update(streams)
    return reports


def _ask_daemon(settings: CowboySettings, agent: str) -> dict[str, Any]:
    report: dict[str, Any] = {
        "agent": agent,
        "healthy": False,
        "sources": [],
        "daemon": {},
        "error": None,
        "redis": None,
        "redis_error": None,
    }
    try:
        answer = ask(
            settings.control_socket(agent), {"op": "status", "probe": True}, STATUS_TIMEOUT_S
        )
    except CorralError as error:
        return report | {"error": error.as_dict()}
    sources = answer.pop("sources", [])
    is_daemon_healthy = answer.pop("healthy", True) is True and not answer.get("faults")
    report["healthy"] = (
        is_daemon_healthy
        and bool(sources)
        and all(source.get("healthy") is True for source in sources)
    )
    return report | {"sources": sources, "daemon": answer}


def _status_from_redis(settings: CowboySettings, agent: str) -> dict[str, Any]:
    from corral.cowboy.streams import admin

    try:
        endpoint = operator_endpoint(settings)
        sources = settings.load_sources(agent).sources.values()
        inspection = asyncio.wait_for(admin.inspect_sources(endpoint, sources), REDIS_TIMEOUT_S)
        return {"redis": asyncio.run(inspection)}
    except TimeoutError:
        return {"redis_error": _REDIS_SILENT.as_dict()}
    except CorralError as error:
        return {"redis_error": error.as_dict()}
