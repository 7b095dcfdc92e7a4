"""Pass only what draws a screen from a sandboxed program to the user's terminal. No I/O.

Other control sequences can set the clipboard, reach through tmux, or have the terminal type text of
the program's choice.
"""

import codecs
import re
from typing import Final

PENDING_MAX_CHARS: Final = 64 * 1024
_ALLOWED: Final = "|".join(
    (
        r"\[[0-?]{0,128}[ $]?[@A-MPSTXZ`a-hl-su]",  # without window, printer and macro functions
        r"[78=>DEM]|[()][0B]",
        r"\]1[01];\?(?:\x07|\x1b\\)",  # asks for the theme's colours
    )
)
_OTHER: Final = r"\[[0-?]*[ -/]*[@-~]|[]PX^_k][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]*[0-~]"
_SEQUENCE: Final = re.compile(rf"(\x1b(?:{_ALLOWED}))|\x1b(?:{_OTHER})?|[\x05\x80-\x9f]")
_UNFINISHED: Final = re.compile(r"\x1b(?:\[[ -?]*|[]PX^_k][^\x07\x1b]*\x1b?|[ -/]*)\Z")


class ScreenFilter:
    """Every escape character that it returns begins a whole, allowed sequence."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._pending = ""

    def feed(self, data: bytes) -> bytes:
        text = self._pending + self._decoder.decode(data)
        unfinished = _UNFINISHED.search(text, max(len(text) - PENDING_MAX_CHARS, 0))
        end = unfinished.start() if unfinished else len(text)
        self._pending = text[end:]
        return _SEQUENCE.sub(r"\1", text[:end]).encode()
