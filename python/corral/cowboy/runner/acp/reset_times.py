"""Read when a usage limit ends. The result is the first whole minute at which it surely has."""

import math
import re
from datetime import UTC, datetime, timedelta

from corral.core.times.recurrence import RecurrenceError, find_local_zone, parse_whole

AHEAD_MAX = timedelta(days=62)  # beyond any billing period
_MINUTE = timedelta(minutes=1)
# Claude: "resets Jan 1, 8am (Asia/Tokyo)". Codex: "try again at Jan 1st, 2027 8:36 AM".
_PROSE = re.compile(
    r"(?:resets?(?: at)?|try again at) (?P<date>[a-z]{3} \d\d?(?:st|nd|rd|th)?(?:, \d{4})?)?"
    r",? ?(?:at )?(?P<clock>\d\d?(?::\d\d)?\s?[ap]m)(?: \((?P<zone>[\w/+-]{1,64})\))?",
    re.IGNORECASE,
)


def read_reset(epoch_s: object, error: str, time_zone: str, now: datetime) -> datetime | None:
    """Prefer the reported Unix time to the error's words. `time_zone` is the agent's `TZ`."""
    latest = now + AHEAD_MAX
    if isinstance(epoch_s, int | float) and now.timestamp() < epoch_s < latest.timestamp():
        return datetime.fromtimestamp(math.ceil(epoch_s / 60) * 60, UTC)
    match = _PROSE.search(error)
    if match is None:
        return None
    zone = match["zone"] or time_zone.lstrip(":") or find_local_zone({})
    when = f"{match['date'] or ''} at {match['clock']}".strip()
    try:
        # The words omit the seconds, so a time that has just passed does not mean tomorrow.
        _, instant = parse_whole(when, now - 5 * _MINUTE, zone)
    except RecurrenceError:
        return None
    return instant + _MINUTE if instant < latest else None
