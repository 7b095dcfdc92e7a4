"""Read and describe the wait that a model server asks for."""

import contextlib
import email.utils
import re
import time


def parse_retry_after(value: str, server_date: str = "") -> float:
    """Return the seconds that a Retry-After header asks for. A date is by the server's clock."""
    if re.fullmatch(r"\d+(\.\d+)?", value.strip()):
        return float(value)
    if end := parse_date(value):
        return end - (parse_date(server_date) or time.time())
    return 0


def parse_date(value: str) -> int | None:
    with contextlib.suppress(ValueError, OverflowError):
        if date := email.utils.parsedate_tz(value):
            return email.utils.mktime_tz(date)
    return None


def format_wait(seconds: float) -> str:
    for unit, unit_s in (("days", 86_400), ("hours", 3_600), ("minutes", 60), ("seconds", 1)):
        if seconds >= 2 * unit_s:
            return f"{round(seconds / unit_s)} {unit}"
    return "a second"
