"""Parse the filters of `corral messages` and `GET /api/messages`, and the paging cursor. No I/O."""

import base64
import contextlib
import json
import re
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from typing import Final

from corral.core.diagnosis.listing import NAME_MAX_CHARS, PAGE_MAX, ROW_MAX, Query, State
from corral.core.errors import UsageError
from corral.core.text import is_storable

ORIGINS: Final = ("matrix", "schedule", "webhook", "issue", "pull", "late", "a2a", "redis", "tamq")
NAMES: Final = ("agent", "sender", "room", "search")
CHOICES: Final = {
    "state": tuple(State),
    "origin": ORIGINS,
    "attention": ("1", "true", "0", "false"),
}
FILTERS: Final = (*NAMES, *CHOICES, "since", "until", "limit", "cursor")
PAGE_DEFAULT: Final = 50
TIME_MAX_MS: Final = 253_370_764_800_000  # the start of the year 9999
UNITS_S: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}


def parse_filters(given: Mapping[str, str], now_ms: int) -> Query:
    """An empty value counts as absent. Raises `UsageError`."""
    for name, value in given.items():
        if name not in FILTERS:
            raise UsageError(f"no filter {name[:40]!r}", hint=f"there are: {', '.join(FILTERS)}")
        if value and name in CHOICES and value not in CHOICES[name]:
            raise UsageError(f"{name} must be one of {', '.join(CHOICES[name])}")
        if name in NAMES and (len(value) > NAME_MAX_CHARS or not is_storable(value)):
            raise UsageError(f"{name} must be text of at most {NAME_MAX_CHARS} characters")
    limit = given.get("limit") or str(PAGE_DEFAULT)
    if not re.fullmatch("[0-9]{1,3}", limit) or not 0 < int(limit) <= PAGE_MAX:
        raise UsageError(f"limit must be a number from 1 to {PAGE_MAX}")
    query = Query(
        now_ms,
        state=given.get("state") or None,
        origin=given.get("origin") or None,
        sender=given.get("sender") or None,
        room=given.get("room") or None,
        agent=given.get("agent") or None,
        search=given.get("search", "").strip() or None,
        attention=given.get("attention") in {"1", "true"},
        since_ms=_parse_time("since", given["since"], now_ms) if given.get("since") else 0,
        until_ms=_parse_time("until", given["until"], now_ms) if given.get("until") else ROW_MAX,
        limit=int(limit),
    )
    if query.since_ms > query.until_ms:
        raise UsageError("since is later than until")
    return _apply_cursor(query, given["cursor"]) if given.get("cursor") else query


def _parse_time(name: str, text: str, now_ms: int) -> int:
    if age := re.fullmatch("([0-9]{1,9}) ?([smhd])", text):
        return max(now_ms - int(age[1]) * UNITS_S[age[2]] * 1000, 0)
    try:
        at_s = datetime.fromisoformat(text).timestamp()  # without a zone, it is local time
    except ValueError, OverflowError:
        raise UsageError(
            f"{name} must be an age such as 30m, 12h or 7d, or a time such as 2026-01-31T22:00"
        ) from None
    return min(max(round(at_s * 1000), 0), TIME_MAX_MS)


def make_cursor(query: Query, before: Mapping[str, int]) -> str:
    """Encode each ledger's position, and the time that keeps new requests off later pages."""
    fields = json.dumps([min(query.until_ms, query.now_ms), before], separators=(",", ":"))
    return base64.urlsafe_b64encode(fields.encode()).decode().rstrip("=")


def _apply_cursor(query: Query, cursor: str) -> Query:
    with contextlib.suppress(ValueError, TypeError, AttributeError, RecursionError):
        until_ms, before = json.loads(base64.urlsafe_b64decode(cursor + "==="))
        numbers = (until_ms, *before.values())
        if all(type(number) is int and 0 <= number <= TIME_MAX_MS for number in numbers):
            return replace(query, until_ms=min(query.until_ms, until_ms), before=before)
    raise UsageError("the cursor is invalid", hint="use the one that the previous page printed")
