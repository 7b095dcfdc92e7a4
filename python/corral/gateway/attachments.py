"""Convert between A2A file and data parts and the stream field `corral_attachments`. No I/O.

The field is a JSON array of `corral.core.wire.a2a` items. The gateway never fetches a URL.
"""

import json
import math
from collections.abc import Sequence
from typing import Any, Final

from corral.core.text import has_control, is_storable
from corral.core.wire.a2a import PART_FIELDS, Item, normalize_base64, to_item
from corral.gateway.errors import AttachmentsTooLargeError, ContentTypeError, InvalidParamsError

COUNT_MAX: Final = 32
LABEL_MAX_CHARS: Final = 255
URL_MAX_CHARS: Final = 8192
DATA_DEPTH_MAX: Final = 30  # protobuf clients cannot parse much deeper values


def from_parts(parts: Sequence[dict[str, Any]], max_bytes: int) -> bytes:
    """Validate and encode a message's non-text parts. Raises a `GatewayError`."""
    if parts and not max_bytes:
        raise ContentTypeError("only text parts are accepted (GATEWAY_ATTACHMENTS_MAX_BYTES is 0)")
    if len(parts) > COUNT_MAX:
        raise AttachmentsTooLargeError(f"a message can have at most {COUNT_MAX} attachments")
    encoded = _encode([_validate_item(to_item(part)) for part in parts])
    if len(encoded) > max_bytes:
        raise AttachmentsTooLargeError(
            f"the encoded attachments have {len(encoded)} bytes; the limit is {max_bytes} "
            "(GATEWAY_ATTACHMENTS_MAX_BYTES)"
        )
    return encoded


def from_outbox(field: bytes) -> tuple[bytes, str]:
    """Return the valid attachments of a reply, and a note for the reader about any others."""
    try:
        items = json.loads(field or b"[]")
    except ValueError, RecursionError:
        items = None
    if not isinstance(items, list) or len(items) > COUNT_MAX:
        return b"", "The agent's attachments could not be read."
    valid = []
    notes = []
    for number, item in enumerate(items, 1):
        try:
            valid.append(_validate_item(item if isinstance(item, dict) else {}))
        except (InvalidParamsError, ContentTypeError) as error:
            notes.append(f"Attachment {number} was left out: {error.message}.")
    return _encode(valid), "\n".join(notes)


def join_encoded(first: bytes, second: bytes) -> bytes:
    """Concatenate two results of `from_parts`."""
    if not first or not second:
        return first or second
    return first[:-1] + b"," + second[1:]  # without the `]` of one array and the `[` of the other


def decode(encoded: bytes) -> list[Item]:
    """Parse the result of `from_parts` or `from_outbox`."""
    return json.loads(encoded) if encoded else []


def _encode(items: list[Item]) -> bytes:
    if not items:
        return b""
    # Protobuf clients may reorder the keys of a data part when they resend a message.
    return json.dumps(items, ensure_ascii=False, separators=(",", ":"), sort_keys=True).encode()


def _validate_item(item: Item) -> Item:
    match [key for key in ("base64", "url", "data") if item.get(key) is not None]:
        case ["base64"]:
            valid: Item = {"base64": _validate_base64(item["base64"])}
        case ["url"]:
            valid = {"url": _validate_line(item["url"], "url", URL_MAX_CHARS)}
        case ["data"] | [] if "data" in item:  # the data may be JSON's null
            _check_data(item["data"], DATA_DEPTH_MAX)
            valid = {"data": item["data"]}
        case []:
            raise ContentTypeError("a part must hold text, file bytes, a URL or data")
        case _:
            raise InvalidParamsError("a part must hold only one kind of content")
    for key in ("name", "media_type"):
        if item.get(key):
            valid[key] = _validate_line(item[key], PART_FIELDS[key], LABEL_MAX_CHARS)
    return valid


def _validate_base64(value: object) -> str:
    if not isinstance(value, str):
        raise InvalidParamsError("file bytes must be a base64 string")
    try:
        return normalize_base64(value)
    except ValueError:
        raise InvalidParamsError("file bytes are not valid base64") from None


def _validate_line(value: object, name: str, max_chars: int) -> str:
    if not isinstance(value, str) or not 0 < len(value) <= max_chars or has_control(value):
        raise InvalidParamsError(f"{name} must be 1 to {max_chars} printable characters")
    return value


def _check_data(value: object, depth: int) -> None:
    if isinstance(value, dict | list):
        if not depth:
            raise InvalidParamsError(f"data is nested more than {DATA_DEPTH_MAX} levels deep")
        children = [*value.keys(), *value.values()] if isinstance(value, dict) else value
        for child in children:
            _check_data(child, depth - 1)
    elif isinstance(value, str) and not is_storable(value.replace("\0", "")):
        raise InvalidParamsError("data contains a lone surrogate")
    elif isinstance(value, float) and not math.isfinite(value):
        raise InvalidParamsError("data contains a number that is out of range")
