"""Read the rate limits that a forge states in a response's headers. No I/O.

| server | headers |
| --- | --- |
| GitHub | `X-RateLimit-Limit`, `-Remaining`, `-Reset`, and `-Resource` for the limit's name |
| GitLab | `RateLimit-Limit`, `-Remaining`, `-Reset` and `-Observed` |
| Codeberg | `RateLimit-Policy: "name";q=2000;w=600` and `RateLimit: "name";r=1999;t=600` |
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from corral.core.clock import wall_ms
from corral.core.failures.waits import parse_date, parse_retry_after

_UNIX_TIME_MIN: Final = 10**9  # a smaller reset is a number of seconds from now
_USUAL_WINDOW_S: Final = {"X-RateLimit": 3600, "RateLimit": 60}
_NUMBER: Final = re.compile(r"\s*(\d{1,12})(?!\d)")
_PARAMETER: Final = re.compile(r";\s*(\w+)=(\d{1,12})(?!\d)")


class RateLimit(NamedTuple):
    """One limit that the forge has stated: how many requests it allows, and how many are left."""

    quota: int
    remaining: int
    reset_s: float  # from the response until the whole quota is back
    window_s: float = 0  # the period of the quota, if the forge says
    used: int = 0  # the requests of one `Client` that have counted against it


def parse_rate_limits(headers: Mapping[str, str]) -> dict[str, RateLimit]:
    """Return the limits that a response counts against, by name. Malformed ones are left out."""
    limits = _parse_policies(headers)
    for prefix, window_s in _USUAL_WINDOW_S.items():
        quota = _read_number(headers, f"{prefix}-Limit")
        if not quota:
            continue
        remaining = _read_number(headers, f"{prefix}-Remaining")
        observed = _read_number(headers, f"{prefix}-Observed")
        if remaining is None:
            remaining = quota
        elif observed is not None:  # GitLab states the quota of a minute, whatever its period is
            quota = max(quota, remaining + observed)
        reset_s = _read_reset_s(headers, prefix)
        name = headers.get(f"{prefix}-Resource", "core")
        limits[name] = RateLimit(quota, remaining, window_s if reset_s is None else reset_s)
    return limits


def read_retry_after_s(headers: Mapping[str, str]) -> float:
    """Return the seconds that `Retry-After` says to wait, or 0."""
    return max(0, parse_retry_after(headers.get("Retry-After", ""), headers.get("Date", "")))


def read_wait_s(headers: Mapping[str, str]) -> float:
    """Return the seconds that `Retry-After` or a used-up rate limit says to wait, or 0."""
    resets_s = [one.reset_s for one in _parse_policies(headers).values() if not one.remaining]
    for prefix in _USUAL_WINDOW_S:
        reset_s = _read_reset_s(headers, prefix)
        if _read_number(headers, f"{prefix}-Remaining") == 0 and reset_s is not None:
            resets_s.append(reset_s)
    return max([read_retry_after_s(headers), *resets_s])


def _parse_policies(headers: Mapping[str, str]) -> dict[str, RateLimit]:
    """Return the limits in the fields `RateLimit-Policy` and `RateLimit` of the IETF's draft."""
    states = _parse_items(headers.get("RateLimit", ""))
    limits = {}
    for name, policy in _parse_items(headers.get("RateLimit-Policy", "")).items():
        if quota := policy.get("q"):
            state = states.get(name, {})
            window_s = policy.get("w", 0)
            reset_s = max(1, state.get("t", window_s))
            limits[name] = RateLimit(quota, state.get("r", quota), reset_s, window_s)
    return limits


def _parse_items(field: str) -> dict[str, dict[str, int]]:
    """Return each item's numeric parameters, from a list such as `"day";q=900, "hour";q=90`."""
    items = {}
    for item in field.split(","):
        name = item.partition(";")[0].strip(' "')
        items[name] = {key: int(value) for key, value in _PARAMETER.findall(item)}
    return items


def _read_reset_s(headers: Mapping[str, str], prefix: str) -> float | None:
    """Return the seconds until a limit resets, by the server's clock, or None if it is not said."""
    reset = _read_number(headers, f"{prefix}-Reset")
    if reset is None:
        return None
    if reset < _UNIX_TIME_MIN:
        return max(1, reset)
    now_s = parse_date(headers.get("Date", "")) or wall_ms() / 1000
    return max(1, reset - now_s)


def _read_number(headers: Mapping[str, str], name: str) -> int | None:
    number = _NUMBER.match(headers.get(name, ""))
    return int(number[1]) if number else None
