"""Convert between A2A file and data parts and the stream field `corral_attachments`. No I/O.

The field is a JSON array. Each item has one of `base64`, `url` and `data`, and optionally `name`
and `media_type`. The gateway stores attachments in this form and never fetches a URL.
"""

import base64
import json
import math
from collections.abc import Sequence
from typing import Any, Final

from corral.core.text import has_control, is_storable
from corral.gateway.errors import AttachmentsTooLargeError, ContentTypeError, InvalidParamsError

COUNT_MAX: Final = 32
LABEL_MAX_CHARS: Final = 255
URL_MAX_CHARS: Final = 8192
DATA_DEPTH_MAX: Final = 30  # protobuf clients cannot parse much deeper values

Item = dict[str, Any]

# Item keys and their names in a 1.0 part and in the `file` object of a 0.3 part.
_PART: Final = {
    "base64": "raw", "url": "url", "data": "data", "name": "filename", "media_type": "mediaType",
}  # fmt: skip
_OLD_FILE: Final = {"base64": "bytes", "url": "uri", "name": "name", "media_type": "mimeType"}


def from_parts(parts: Sequence[dict[str, Any]], max_bytes: int) -> bytes:
    """Validate and encode a message's non-text parts. Raises a `GatewayError`."""
    if parts and not max_bytes:
        raise ContentTypeError("only text parts are accepted (GATEWAY_ATTACHMENTS_MAX_BYTES is 0)")
    if len(parts) > COUNT_MAX:
        raise AttachmentsTooLargeError(f"a message can have at most {COUNT_MAX} attachments")
    encoded = _encode([_item(part) for part in parts])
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
    except (ValueError, RecursionError):
        items = None
    if not isinstance(items, list) or len(items) > COUNT_MAX:
        return b"", "The agent's attachments could not be read."
    valid, notes = [], []
    for number, item in enumerate(items, 1):
        try:
            valid.append(_validated(item if isinstance(item, dict) else {}))
        except (InvalidParamsError, ContentTypeError) as error:
            notes.append(f"Attachment {number} was left out: {error.message}.")
    return _encode(valid), "\n".join(notes)


def decode(encoded: bytes) -> list[Item]:
    """Parse the result of `from_parts` or `from_outbox`."""
    return json.loads(encoded) if encoded else []


def to_part(item: Item, *, old: bool) -> dict[str, Any]:
    """Build an A2A part. A2A 0.3 (`old`) allows only objects as data, so others are wrapped."""
    if not old:
        return {_PART[key]: value for key, value in item.items()}
    if "data" in item:
        data = item["data"]
        return {"kind": "data", "data": data if isinstance(data, dict) else {"value": data}}
    return {"kind": "file", "file": {_OLD_FILE[key]: value for key, value in item.items()}}


def _encode(items: list[Item]) -> bytes:
    if not items:
        return b""
    # Protobuf clients may reorder the keys of a data part when they resend a message.
    return json.dumps(items, ensure_ascii=False, separators=(",", ":"), sort_keys=True).encode()


def _item(part: dict[str, Any]) -> Item:
    file = part.get("file")
    source, names = (file, _OLD_FILE) if isinstance(file, dict) else (part, _PART)
    return _validated({key: source[name] for key, name in names.items() if name in source})


def _validated(item: Item) -> Item:
    match [key for key in ("base64", "url", "data") if item.get(key) is not None]:
        case ["base64"]:
            valid: Item = {"base64": _standard_base64(item["base64"])}
        case ["url"]:
            valid = {"url": _line(item["url"], "url", URL_MAX_CHARS)}
        case ["data"] | [] if "data" in item:
            _check_data(item["data"], DATA_DEPTH_MAX)
            valid = {"data": item["data"]}
        case []:
            raise ContentTypeError("a part must hold text, file bytes, a URL or data")
        case _:
            raise InvalidParamsError("a part must hold only one kind of content")
    for key in ("name", "media_type"):
        if item.get(key):
            valid[key] = _line(item[key], _PART[key], LABEL_MAX_CHARS)
    return valid


def _standard_base64(value: object) -> str:
    """ProtoJSON also allows the URL-safe alphabet and no padding; MIME encoders wrap lines."""
    if not isinstance(value, str):
        raise InvalidParamsError("file bytes must be a base64 string")
    try:
        bare = value.encode().translate(bytes.maketrans(b"-_", b"+/"), b"\r\n").rstrip(b"=")
        padded = bare + b"=" * (-len(bare) % 4)
        base64.b64decode(padded, validate=True)
    except ValueError:
        raise InvalidParamsError("file bytes are not valid base64") from None
    return padded.decode()


def _line(value: object, name: str, max_chars: int) -> str:
    if not isinstance(value, str) or not 0 < len(value) <= max_chars or has_control(value):
        raise InvalidParamsError(f"{name} must be 1 to {max_chars} printable characters")
    return value


def _check_data(value: object, depth: int) -> None:
    if isinstance(value, dict | list):
        if not depth:
            raise InvalidParamsError(f"data is nested more than {DATA_DEPTH_MAX} levels deep")
        for child in (*value, *value.values()) if isinstance(value, dict) else value:
            _check_data(child, depth - 1)
    elif isinstance(value, str) and not is_storable(value.replace("\0", "")):
        raise InvalidParamsError("data contains a lone surrogate")
    elif isinstance(value, float) and not math.isfinite(value):
        raise InvalidParamsError("data contains a number that is out of range")
