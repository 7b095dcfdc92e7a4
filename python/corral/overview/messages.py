"""List and count requests across the services, each request once.

A mention is a job, a task and a turn. The service nearest to the sender lists it, and the next one
skips it. If that service is unavailable, the next one lists it instead.
"""

import asyncio
import heapq
import json
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from corral.core.diagnosis.listing import Query, Row, State, format_issue_status
from corral.core.text import printable
from corral.core.wire.costs import format_cost
from corral.overview.dismissals import Dismissed, list_keys, read_dismissed
from corral.overview.filters import make_cursor
from corral.overview.hops import format_ms
from corral.overview.readers import Readers
from corral.overview.tracing import BRIDGE, COWBOY, GATEWAY, TAMQ, Data
from corral.programs import Question

BRIDGE_CLIENT: Final = "bridge"  # its name at the gateway, on NixOS and in `corral up`
# A ledger that took this long to fail is left out for a while, or it would delay every list.
SLOW_FAILURE_S: Final = 3.0
LEFT_OUT_S: Final = 20.0
NAMES: Final = ("sender", "room", "agent")
CELL_MAX_CHARS: Final = 64
COLUMNS: Final = ("TIME", "ORIGIN", "SENDER", "ROOM", "AGENT", "STATE", "DURATION", "COST", "ID")


@dataclass
class _Responses:
    """By ledger: a service's name, or `cowboy AGENT`."""

    found: dict[str, Data] = field(default_factory=dict)
    errors: dict[str, str] = field(default_factory=dict)

    def merge_rows(self) -> list[tuple[str, Row]]:
        """Newest first. Each ledger's rows keep their order, which its cursor relies on."""
        ledgers = []
        for name, ledger in self.found.items():
            ledgers.append([(name, row) for row in ledger.get("rows", ())])
        return list(heapq.merge(*ledgers, key=lambda pair: -pair[1]["at_ms"]))

    def list_tasks(self) -> list[str]:
        return [row["task_id"] for _, row in self.merge_rows() if row["task_id"]]

    def list_blocked(self) -> list[str]:
        """Return cowboy's sources that make no progress, and its agents that do not respond."""
        blocked = [name.split()[1] for name in self.errors if name.startswith(f"{COWBOY} ")]
        for ledger in self.found.values():
            blocked += ledger.get("blocked", ())
        return blocked


class Messages:
    """The requests of all configured services. `dismissed_file` is that of `corral dismiss`."""

    def __init__(self, readers: Readers, dismissed_file: Path | None = None) -> None:
        self._dismissed_file = dismissed_file
        self._dismissed: Dismissed = {}
        self._readers = readers
        self._lock = asyncio.Lock()
        self._left_out: dict[str, tuple[float, str]] = {}  # until when, and the error

    async def list_page(self, query: Query) -> dict[str, Any]:
        """Return the JSON of `corral messages`."""
        # One more row shows whether there is a next page.
        responses = await self._ask_all(replace(query, limit=query.limit + 1))
        rows = responses.merge_rows()
        page = rows[: query.limit]
        before = {**query.before, **{ledger: row["position"] for ledger, row in page}}
        total = sum(ledger.get("total", 0) for ledger in responses.found.values())
        return {
            "messages": [_describe_row(ledger, row, query.now_ms) for ledger, row in page],
            "cursor": make_cursor(query, before) if len(rows) > len(page) else None,
            "total": total if query.attention else None,
            "read": list(responses.found),
            "unavailable": responses.errors,
        }

    async def find(self, request_id: str, at_ms: int, now_ms: int) -> dict[str, Any] | None:
        """Return the request with this id and time, as `list_page` describes it."""
        page = await self.list_page(Query(now_ms, since_ms=at_ms - 1, until_ms=at_ms + 1))
        return next((message for message in page["messages"] if message["id"] == request_id), None)

    async def find_issue_task(self, task_id: str, now_ms: int) -> dict[str, Any] | None:
        page = await self.list_page(Query(now_ms, origin="issue", search=task_id))
        return next((message for message in page["messages"] if message["issue"]), None)

    async def count_activity(self, now_ms: int, bucket_ms: int, buckets: int) -> dict[str, Any]:
        """Count the requests of the last `buckets` intervals by state, with their reply times."""
        since_ms = (now_ms // bucket_ms - buckets + 1) * bucket_ms
        responses = await self._ask_all(Query(now_ms, since_ms=since_ms, bucket_ms=bucket_ms))
        rows: list[Data] = []
        for ledger in responses.found.values():
            rows += ledger["buckets"]
        intervals = []
        for start_ms in range(since_ms, now_ms + 1, bucket_ms):
            in_interval = [row for row in rows if row["start_ms"] == start_ms]
            intervals.append({"time": format_ms(start_ms)} | _sum_up(in_interval))
        return {
            "bucket_s": bucket_ms / 1000,
            "buckets": intervals,
            "total": _sum_up(rows),
            "unavailable": responses.errors,
        }

    async def _ask_all(self, query: Query) -> _Responses:
        async with self._lock:
            await self._readers.start()
            self._dismissed = await asyncio.to_thread(read_dismissed, self._dismissed_file)
            # Only cowboy knows that it is blocked or holds a turn: the job looks as if it ran.
            held = _Responses()
            stuck = _Responses()
            responses = _Responses()
            await self._ask(COWBOY, Query(query.now_ms, State.HELD), held)
            blocked = held.list_blocked()
            query = replace(query, held=held.list_tasks(), blocked=blocked)
            if blocked:
                await self._ask(GATEWAY, Query(query.now_ms, State.STUCK, blocked=blocked), stuck)

            bridge = await self._ask(BRIDGE, replace(query, blocked=stuck.list_tasks()), responses)
            of_others = replace(query, skip=[], skip_clients_of=[])
            if bridge:
                of_others = replace(query, skip=[BRIDGE_CLIENT], skip_clients_of=bridge["task_ids"])
            gateway = await self._ask(GATEWAY, of_others, responses)
            sources = gateway["sources"] if gateway else []
            cowboy = await self._ask(COWBOY, replace(query, skip=sources), responses)
            await self._ask(TAMQ, replace(query, skip=[COWBOY] if cowboy else []), responses)
            return responses

    async def _ask(self, service: str, query: Query, responses: _Responses) -> Data | None:
        """Add a service's ledgers to `responses`. Return its whole response, if it gave one."""
        if service not in self._readers:
            return None
        started_s = time.monotonic()
        left_out = {name: why for name, (end, why) in self._left_out.items() if end > started_s}
        responses.errors |= left_out
        if service in left_out:
            return None
        rows = responses.merge_rows()
        floor_ms = 0
        if len(rows) >= query.limit:  # the page is full, so an older row cannot get onto it
            _, last_row = rows[query.limit - 1]
            floor_ms = last_row["at_ms"]
        query = replace(
            query,
            dismissed=list_keys(self._dismissed, service),
            floor_ms=floor_ms,
            without=list(left_out),
        )
        text = json.dumps(query.as_dict())
        answer = await self._readers.ask(service, Question("requests", ("requests", text)))
        ledgers = answer.data["ledgers"] if answer.data else {service: {"error": answer.trouble}}
        ended_s = time.monotonic()
        for name, ledger in ledgers.items():
            if "error" not in ledger:
                responses.found[name] = ledger
                continue
            responses.errors[name] = ledger["error"]
            if ended_s - started_s > SLOW_FAILURE_S:
                self._left_out[name] = (ended_s + LEFT_OUT_S, ledger["error"])
        return answer.data


def _describe_row(ledger: str, row: Row, now_ms: int) -> dict[str, Any]:
    ended_ms = row["ended_ms"]
    expires_ms = row["expires_ms"]
    return {
        "id": row["id"],
        "service": ledger.split(maxsplit=1)[0],
        "time": format_ms(row["at_ms"]),
        "origin": row["origin"],
        "origin_name": row.get("origin_name"),
        "sender": row["sender"],
        "room": row["room"],
        "agent": row["agent"],
        "state": row["state"],
        "reason": row["reason"],
        "attention": row["attention"],
        "open": ended_ms is None,
        "duration_s": max((ended_ms or now_ms) - row["at_ms"], 0) / 1000,
        "expires": format_ms(expires_ms) if expires_ms else None,
        "event_id": row["event_id"],
        "task_id": row["task_id"],
        "room_name": row.get("room_name"),
        "cause": row.get("cause"),
        "issue": row.get("issue"),
        "answerer": row.get("answerer", row["sender"]) if row["state"] == State.QUESTION else None,
        **_describe_cost(row),
    }


def _describe_cost(row: Row) -> dict[str, Any]:
    """`cost` is null unless all of it is known. `cost_text` also has a known part."""
    amount = row.get("cost")
    if amount is None:
        return {"cost": None, "cost_text": None}
    has_unpriced = bool(row.get("has_unpriced"))
    text = format_cost(amount, has_unpriced=has_unpriced, is_guess=bool(row.get("is_guess")))
    return {"cost": None if has_unpriced else amount, "cost_text": text}


def _sum_up(rows: list[Data]) -> dict[str, Any]:
    states = Counter[str]()
    for row in rows:
        states[row["state"]] += row["requests"]
    replies = [row for row in rows if row["state"] == State.ANSWERED]
    count = states[State.ANSWERED]
    return {
        "states": dict(states),
        "reply_mean_s": sum(row["sum_ms"] for row in replies) / count / 1000 if count else None,
        "reply_max_s": max(row["max_ms"] for row in replies) / 1000 if count else None,
    }


def format_page(page: Mapping[str, Any]) -> Iterator[str]:
    """Format the JSON of a page as a table, in local time."""
    rows: list[tuple[str, ...]] = [COLUMNS, *map(_format_cells, page["messages"])]
    if not any(message.get("cost_text") for message in page["messages"]):
        rows = [(*row[:-2], row[-1]) for row in rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    if page["messages"]:
        for row in rows:
            cells = [cell.ljust(width) for cell, width in zip(row, widths, strict=True)]
            yield "  ".join(cells).rstrip()
    elif not page["read"]:
        yield "no service could list its requests"
    elif page["unavailable"]:
        yield "no matching request in the services that responded"
    else:
        yield "no matching request" if page["total"] is None else "nothing needs attention"
    if page["cursor"]:
        total = "" if page["total"] is None else f"{page['total']} in all; "
        yield f"{total}for the next page, add: --cursor {page['cursor']}"


def _format_cells(message: Data) -> tuple[str, ...]:
    at = datetime.fromisoformat(message["time"]).astimezone()
    origin = " ".join(part for part in (message["origin"], message["origin_name"]) if part)
    state = message["state"]
    reason = message["reason"]
    if issue := message.get("issue"):
        status = format_issue_status(issue)
        state = f"{state}, {status}" if state in {State.STUCK, State.HELD} else status
    elif state == State.CANCELLED and message.get("cause"):
        state += f" ({message['cause']})"
    elif state not in {reason, State.ANSWERED, State.HELD}:
        state += f" ({reason})"
    names = {**message, "room": message.get("room_name") or message["room"]}
    cells = (
        f"{at:%Y-%m-%d %H:%M:%S}",
        origin,
        *(_shorten(names[name]) for name in NAMES),
        state,
        _format_duration(message["duration_s"]),
        message.get("cost_text"),
        message["id"],
    )
    return tuple(map(printable, cells))


def _shorten(name: str | None) -> str:
    """One long name must not widen every row."""
    text = printable(name)
    return text if len(text) <= CELL_MAX_CHARS else f"{text[: CELL_MAX_CHARS - 1]}…"


def _format_duration(seconds: float) -> str:
    for unit, length_s in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length_s:
            return f"{seconds / length_s:.0f} {unit}"
    return f"{seconds:.1f} s"
