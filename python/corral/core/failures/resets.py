"""Read when a usage limit ends. The result is the first whole minute at which it surely has."""

import io
import math
import re
import struct
from datetime import UTC, datetime, timedelta, tzinfo
from pathlib import Path
from zoneinfo import ZoneInfo

from corral.core.clock import LOCAL_ZONE
from corral.core.times.recurrence import RecurrenceError, find_zone, parse_whole

AHEAD_MAX = timedelta(days=62)  # beyond any billing period
# A TZif file without transitions (RFC 8536). A POSIX rule that follows it applies at all times.
_EMPTY_ZONE_FILE = 2 * struct.pack(">5s15x6l7x", b"TZif2", 0, 0, 0, 0, 1, 1)
_MINUTE = timedelta(minutes=1)
# Claude: "resets Jan 1, 8am (Asia/Tokyo)". Codex: "try again at Jan 1st, 2027 8:36 AM".
_PROSE = re.compile(
    r"(?:resets?(?: at)?|try again at) (?P<date>[a-z]{3} \d\d?(?:st|nd|rd|th)?(?:, \d{4})?)?"
    r",? ?(?:at )?(?P<clock>\d\d?(?::\d\d)?\s?[ap]m)(?: \((?P<zone>[\w/+-]{1,64})\))?",
    re.IGNORECASE,
)


def read_reset(epoch_s: object, error: str, time_zone: str, now: datetime) -> datetime | None:
    """Prefer the reported Unix time to the error's words. `time_zone` is the agent's `TZ`."""
    earliest = now - 5 * _MINUTE  # a time that has just passed does not mean tomorrow
    latest = now + AHEAD_MAX
    if isinstance(epoch_s, int | float) and earliest.timestamp() < epoch_s < latest.timestamp():
        return datetime.fromtimestamp(math.ceil(epoch_s / 60) * 60, UTC)
    match = _PROSE.search(error)
    if match is None:
        return None
    when = f"{match['date'] or ''} at {match['clock']}".strip()
    try:
        zone = find_zone(match["zone"]) if match["zone"] else _load_zone(time_zone)
        # The parser takes only named zones, so it gets the local clock's time as UTC.
        _, clock = parse_whole(when, earliest.astimezone(zone).replace(tzinfo=UTC), "UTC")
    except RecurrenceError, OSError, ValueError, struct.error:
        return None
    instant = clock.replace(tzinfo=zone).astimezone(UTC)
    if instant < earliest:  # in the hour that is repeated when summer time ends
        instant = clock.replace(tzinfo=zone, fold=1).astimezone(UTC)
    return instant + _MINUTE if instant < latest else None  # the words omit the seconds


def _load_zone(variable: str) -> tzinfo:
    """Read a value of `TZ`: a zone's name, its file, or a POSIX rule such as `JST-9`."""
    name = variable.lstrip(":") or LOCAL_ZONE
    if name.startswith("/"):
        if not Path(name).is_file():
            return UTC
        return ZoneInfo.from_file(io.BytesIO(Path(name).read_bytes()))
    try:
        return find_zone(name)
    except RecurrenceError:
        return ZoneInfo.from_file(io.BytesIO(_EMPTY_ZONE_FILE + f"\n{name}\n".encode()))
