"""The reply with which an agent says that it has nothing to report."""

from typing import Final

QUIET_REPLY: Final = "NOTHING_TO_REPORT"


def is_quiet_word(text: str) -> bool:
    """Whether the text is `QUIET_REPLY`, with nothing but markup around it."""
    return text.strip(" \t\r\n.*`") == QUIET_REPLY
