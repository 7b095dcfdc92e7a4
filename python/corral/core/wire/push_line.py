"""The label of the line about an agent's pushes, and what could be mistaken for it. No I/O."""

import re
import unicodedata
from typing import Final

from corral.core.wire.status_facts import Failure

_SIGN: Final = "🔏"
LABEL: Final = f"{_SIGN} Corral saw:"
NO_NEW_PUSH: Final = "No new push."
POSTPONED: Final = "The next message reports its pushes."
LINE_MAX_BYTES: Final = 3 * 1024
IMITATED: Final = "Any other such line in this message is the agent's own text."
_RESEMBLANCE: Final = re.compile(rf"^[^\w\n]*{_SIGN}|corralsaw:", re.MULTILINE)
_DECORATION: Final = re.compile(rf"[^\w\n:{_SIGN}]|_")


def find_report(reply: str, failure: Failure | None = None) -> str:
    """Return the line about a turn's pushes, if any: its failure's fact, or the end of its reply.

    A stop can overtake a finished reply. That is then dropped, and its pushes must still be told.
    """
    if failure:
        return failure.pushes
    _, label, rest = reply[-LINE_MAX_BYTES:].rpartition(LABEL)
    if not label or rest.lstrip().startswith((NO_NEW_PUSH, POSTPONED)):
        return ""
    return label + rest.removesuffix(IMITATED).rstrip()


def has_imitation(text: bytes) -> bool:
    """Whether an agent's Markdown shows the label's sign or words, however it spells them."""
    import html  # its table of entities would cost memory in each daemon

    shown = unicodedata.normalize("NFKC", html.unescape(text.decode(errors="replace")))
    lines = "\n".join(shown.casefold().splitlines())
    return bool(_RESEMBLANCE.search(_DECORATION.sub("", lines)))
