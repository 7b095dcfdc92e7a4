"""Read a failure from its sentences, for releases up to 0.8. These patterns never change."""

import re
from datetime import datetime
from typing import Final

_RESET: Final = re.compile(
    r"(?:limit is reached, and resets on|asks to wait \w+ \w+, until)"  # the chat agent's is second
    r" (2\d{3}-\d\d-\d\d \d\d:\d\d) UTC"
)
_LEFTOVERS: Final = (
    r"((Some work of this request could not be ended, and may still run"
    r"|Commands from earlier requests (are still running|were ended too)"
    r"|Commands that the agent has started may still be running"
    r"|Background work from earlier requests goes on|A further `!stop` ends your background work"
    r"|The agent had already finished, so nothing was stopped)\. ?)+"
)


def is_about_leftovers(paragraph: str) -> bool:
    return re.fullmatch(_LEFTOVERS, paragraph) is not None


def says_nothing_ran(cause: str) -> bool:
    return cause.endswith("Nothing ran this time.")


def says_error_repeats(cause: str) -> bool:
    return "send !new" in cause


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
