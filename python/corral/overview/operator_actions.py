"""What `corral` changes through the bridge: dismissed requests, and faults for the operator."""

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from corral import programs
from corral.core.clock import wall_ms
from corral.core.diagnosis.fault_kinds import find_kind
from corral.core.diagnosis.listing import OPEN, Query
from corral.core.errors import UnavailableError, UsageError
from corral.overview import daemons, dismissals, egress, public, units
from corral.overview.filters import parse_filters
from corral.overview.lines import Line
from corral.overview.messages import Messages
from corral.overview.readers import Readers
from corral.overview.tracing import BRIDGE
from corral.programs import Answer, Question

RECHECK_S: Final = 20.0  # for a fault that can pass by itself
NOTE: Final = "dismissed"
DELIVERED_FAILURES: Final = ("run_failed", "task_failed")  # the bridge has nothing to resolve


async def dismiss_requests(readers: Readers, file: Path, ids: Sequence[str]) -> list[str]:
    """Dismiss these requests, or all without `ids`, and return their ids.

    Raises `UsageError` if one does not need attention; nothing is dismissed then.
    """
    listed = await _list_attention(Messages(readers, file))
    chosen = [_find_request(listed, any_id) for any_id in ids] if ids else listed
    for message in chosen:
        if _may_be_unresolved(message):
            words = ("resolve", message["id"], "--note", NOTE)
            answer = await _ask_bridge(words, readers.variables)
            if answer.data is None and answer.code != "invalid_state":  # not ambiguous or dead
                raise UnavailableError(answer.trouble)
    await asyncio.to_thread(dismissals.add_dismissed, file, chosen)
    return [message["id"] for message in chosen]


def _may_be_unresolved(message: Mapping[str, Any]) -> bool:
    if message["service"] != BRIDGE or message["reason"] in DELIVERED_FAILURES:
        return False
    if issue := message["issue"]:  # its id is its job's, if it has one
        return issue["task_id"] != message["id"] and message["state"] not in OPEN
    return not message["open"]


async def _list_attention(messages: Messages) -> list[dict[str, Any]]:
    listed = []
    query = Query(wall_ms(), attention=True)
    while True:
        page = await messages.list_page(query)
        if not page["read"]:
            raise UnavailableError("no service could list its requests", hint="corral status")
        listed += page["messages"]
        if page["cursor"] is None:
            return listed
        following = parse_filters({"attention": "1", "cursor": page["cursor"]}, query.now_ms)
        query = replace(query, before=following.before)


def _find_request(listed: Sequence[dict[str, Any]], any_id: str) -> dict[str, Any]:
    for message in listed:
        if any_id in (message["id"], message["event_id"], message["task_id"]):
            return message
    hint = "corral messages --attention lists the ids"
    raise UsageError(f"no request that needs attention has the id {any_id}", hint=hint)


def find_host_faults(variables: Mapping[str, str], within_s: float) -> list[Line]:
    """Return the lasting faults among the doctor's checks of a NixOS host. Blocks."""
    first = _check_host(variables, within_s)
    passing = {(line.what, line.code) for line in first if find_kind(line.code).must_last}
    if not passing:
        return first
    time.sleep(RECHECK_S)
    return [
        line
        for line in _check_host(variables, within_s)
        if (line.what, line.code) in passing or not find_kind(line.code).must_last
    ]


def _check_host(variables: Mapping[str, str], within_s: float) -> list[Line]:
    lines = units.check_units(variables, within_s)
    lines += daemons.check_daemons(variables, within_s)
    lines += public.check_public(variables, within_s)
    lines += egress.check_allowances()
    # A kind of fault that has a `reason` does not alert.
    return [line for line in lines if line.level != "ok" and not find_kind(line.code).reason]


def report_faults(reporter: str, lines: Iterable[Line], variables: Mapping[str, str]) -> str:
    """Replace a reporter's faults in the bridge, if there is one. Return the error, or ""."""
    if not any(program.name == BRIDGE for program in programs.find_configured(variables)):
        return ""
    words = ["report", reporter]
    for line in lines:
        words += ["--fault", line.what, line.text, line.hint or "run corral doctor"]
    return asyncio.run(_ask_bridge(words, variables)).trouble


async def _ask_bridge(words: Sequence[str], variables: Mapping[str, str]) -> Answer:
    (bridge,) = (program for program in programs.PROGRAMS if program.name == BRIDGE)
    return (await programs.query(bridge, [Question(words[0], tuple(words))], variables))[0]
