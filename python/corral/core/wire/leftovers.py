"""What a notice says about the commands that outlive a request. No I/O.

The sentences travel as a paragraph before the list of a turn's tool calls.
"""

import re
from typing import Final

MAY_RUN: Final = "Some work of this request could not be ended, and may still run."
EARLIER_RUN: Final = "Commands from earlier requests are still running."
EARLIER_ENDED: Final = "Commands from earlier requests were ended too."
# The agent's own helpers, such as a `git status`, look like commands too.
KEPT: Final = "Commands that the agent has started may still be running."
EARLIER_WORK: Final = "Background work from earlier requests goes on."
STOP_AGAIN: Final = "A further `!stop` ends your background work."
TOO_LATE: Final = "The agent had already finished, so nothing was stopped."

_SENTENCES: Final = (MAY_RUN, EARLIER_RUN, EARLIER_ENDED, KEPT, EARLIER_WORK, STOP_AGAIN, TOO_LATE)
_SENTENCE: Final = "|".join(map(re.escape, _SENTENCES))
_PARAGRAPH: Final = re.compile(f"(?:(?:{_SENTENCE}) ?)+")


def join(warning: str, actions: str) -> str:
    return f"{warning}\n\n{actions}".strip()


def split(text: str) -> tuple[str, str]:
    """Return the sentences and the list of tool calls. Either may be empty."""
    first, _, rest = text.partition("\n\n")
    if _PARAGRAPH.fullmatch(first):
        return first, rest
    return "", text
