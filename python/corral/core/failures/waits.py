"""Read and describe the wait that a model server asks for."""

import contextlib
import email.utils
import re
import time

_UNITS_S = {"ms": 0.001, "mil": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400, "": 1}
_AMOUNT = r"(\d{1,9}(?:\.\d+)?) ?(ms|mil|[smhd]|)[a-z]* ?"


def find_wait_s(error: str) -> float:
    """Return the seconds that an error's text asks for, as in "try again in 6m30s", or 0."""
    lead = r"(?:(?:try again|retry|resets?).(?:in|after)|retry.?delay)\W{1,5}"
    match = re.search(f"{lead}((?:{_AMOUNT}){{1,4}})", error.lower())
    amounts = re.findall(_AMOUNT, match[1]) if match else []
    return sum(float(number) * _UNITS_S[unit] for number, unit in amounts)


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
