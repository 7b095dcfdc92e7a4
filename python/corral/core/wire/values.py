"""Readers for the kinds of fields that several formats have; see `core.codec`. No I/O.

Numbers may be floats, because protobuf's JSON writes each as one. A field whose reader refuses
`MISSING` needs its key on the wire, even if it has a default.
"""

import re
from typing import Annotated, Any, Final

from corral.core import codec
from corral.core.codec import MISSING
from corral.core.text import storable

NUMBER_MAX: Final = 2**31 - 1
TEXT_MAX_CHARS: Final = 400
TIME_MAX_MS: Final = 32_503_680_000_000  # the year 3000
_ID: Final = re.compile("[a-z0-9_]{0,64}")


def decode_command[Value](text: str, command: str, kind: type[Value]) -> Value | None:
    """Return None unless all of the text is the command, a space, and JSON of this type."""
    name, _, arguments = text.partition(" ")
    return codec.convert_or_none(codec.parse(arguments), kind) if name == command else None


def require(value: Any) -> Any:
    """Return any value of a key that is present."""
    if value is MISSING:
        raise ValueError("missing")
    return value


def read_number(value: object, limit: int) -> int:
    """Return 0 for an invalid number."""
    return int(value) if isinstance(value, int | float) and 0 <= value <= limit else 0


def require_number(value: Any, least: int = 0) -> int:
    number = int(value)
    if not least <= number <= NUMBER_MAX:
        raise ValueError("number out of range")
    return number


def require_id(value: Any) -> str:
    if not _ID.fullmatch(value):
        raise ValueError("invalid id")
    return str(value)


def _require_text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("not a string")
    return storable(value[:TEXT_MAX_CHARS])


def format_text(value: object, max_chars: int | None = TEXT_MAX_CHARS) -> str:
    """Return any value of a key that is present as text."""
    return storable(str(require(value))[:max_chars])


# These need their key.
Flag = Annotated[bool, lambda value: require(value) is True]
Id = Annotated[str, require_id]
FilledId = Annotated[str, lambda value: require_id(value or None)]
Number = Annotated[int, require_number]
PositiveNumber = Annotated[int, lambda value: require_number(value, least=1)]
Text = Annotated[str, _require_text]
# These are false, 0 or empty if they are missing or invalid.
OptionalText = Annotated[str, lambda value: _require_text(value) if isinstance(value, str) else ""]
OptionalFlag = Annotated[bool, lambda value: value is True]
OptionalTimeMs = Annotated[int, lambda value: read_number(value, TIME_MAX_MS)]
