"""Read an agent's own settings, which may be missing or have comments."""

import contextlib
import os
import re
from pathlib import Path
from typing import Any, Final

from corral.core.shapes import parse_object

READ_MAX_BYTES: Final = 8 * 1024 * 1024
_STRING: Final = r'("(?:[^"\\]|\\.)*+"?)'
_COMMENT: Final = re.compile(rf"{_STRING}|//[^\n]*|/\*.*?(?:\*/|\Z)", re.DOTALL)
_LAST_COMMA: Final = re.compile(rf"{_STRING}|,(?=\s*[\]}}])")


def read_settings(path: Path) -> str:
    """Return the text, or nothing. An agent may have made the file a pipe."""
    with contextlib.suppress(OSError):
        if path.is_file():
            with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
                return (file.read(READ_MAX_BYTES) or b"").decode("utf-8-sig", errors="replace")
    return ""


def parse_jsonc(text: str) -> dict[str, Any]:
    """Parse an object in JSON with comments and trailing commas. An invalid one is empty."""
    return parse_object(_LAST_COMMA.sub(r"\1", _COMMENT.sub(r"\1", text)))
