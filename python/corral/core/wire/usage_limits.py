"""How a failure's notice names the end of a usage limit. `status_facts` has it as data."""

import re
from datetime import UTC, datetime
from typing import Final

_RESET: Final = re.compile(
    r"(?:limit is reached, and resets on|asks to wait \w+ \w+, until)"  # the chat agent's is second
    r" (2\d{3}-\d\d-\d\d \d\d:\d\d) UTC"
)


def format_reset(instant: datetime) -> str:
    return f"{instant.astimezone(UTC):%Y-%m-%d %H:%M} UTC"


def describe_limit(name: str, reset: datetime) -> str:
    return f"its {name} limit is reached, and resets on {format_reset(reset)}"


def find_reset_ms(cause: str) -> int:
    """Return the reset that a cause names, or 0."""
    reset = find_reset(cause)
    return round(reset.timestamp() * 1000) if reset else 0


def find_reset(cause: str) -> datetime | None:
    match = _RESET.search(cause)
    try:
        return datetime.fromisoformat(f"{match[1]}Z") if match else None
    except ValueError:
        return None
