"""Collect an agent's status from its daemon and from Redis."""

import asyncio
from typing import Any, Final

from corral.core.control_socket import ask
from corral.core.errors import CorralError
from corral.cowboy.settings import CowboySettings
from corral.cowboy.streams.admin_access import is_set_up, operator_endpoint

STATUS_TIMEOUT_S: Final = 5.0


def collect_status(settings: CowboySettings, agent: str) -> dict[str, Any]:
    """Return one agent's part of `cowboy status --json`.

    `sources` and `daemon` come from the daemon, or `error` has its failure. `redis` comes from the
    streams, or `redis_error` has that failure; both are absent if the daemon responded and Redis
    access is not configured. An agent is healthy only if its daemon reports every source as
    healthy, and has no `faults`.
    """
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
        answer = ask(settings.control_socket(agent), {"op": "status"}, STATUS_TIMEOUT_S)
    except CorralError as error:
        report["error"] = error.as_dict()
        return report | _status_from_redis(settings, agent)
    sources = answer.pop("sources", [])
    is_daemon_healthy = answer.pop("healthy", True) is True and not answer.get("faults")
    report["healthy"] = (
        is_daemon_healthy
        and bool(sources)
        and all(source.get("healthy") is True for source in sources)
    )
    report |= {"sources": sources, "daemon": answer}
    # Without an operator's credential, report only the daemon's status.
    if not is_set_up(settings):
        return report
    return report | _status_from_redis(settings, agent)


def _status_from_redis(settings: CowboySettings, agent: str) -> dict[str, Any]:
    from corral.cowboy.streams import admin

    try:
        endpoint = operator_endpoint(settings)
        sources = settings.load_sources(agent).sources.values()
        return {"redis": asyncio.run(admin.inspect_sources(endpoint, sources))}
    except CorralError as error:
        return {"redis_error": error.as_dict()}
