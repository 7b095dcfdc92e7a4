"""The `corral_attachments` field of stream entries: files, JSON values and links."""

import base64
import json
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

FIELD = "corral_attachments"
FIELD_MAX_BYTES = 8 * 1024 * 1024
# Text and attachments share one runner frame of 16 MiB, base64-encoded.
WITH_TEXT_MAX_BYTES = 11 * 1024 * 1024
COUNT_MAX = 32
LABEL_MAX_CHARS = 255
URL_MAX_CHARS = 8192
DATA_MAX_DEPTH = 64  # far below the recursion limit, so that every reader accepts the same input


class AttachmentError(ValueError):
    """The attachments are malformed. The message names the rule and never quotes content."""


@dataclass(frozen=True, slots=True)
class Attachment:
    """`kind` is the item's key on the wire. `body` is the file, the JSON text or the URL."""

    kind: Literal["base64", "data", "url"]
    body: bytes
    name: str = ""
    media_type: str = ""


def fits(field: bytes, text: bytes, max_bytes: int) -> bool:
    """Whether an encoded field is within `max_bytes` and fits in one frame with its text."""
    return len(field) <= max_bytes and len(field) + len(text) <= WITH_TEXT_MAX_BYTES


def decode(field: bytes | None) -> list[Attachment]:
    """Parse the field; an absent or empty one has no attachments. Raises `AttachmentError`."""
    try:
        items = json.loads(field.decode()) if field else []
    except (ValueError, RecursionError) as error:
        raise AttachmentError("attachments: not JSON") from error
    return from_json(items)


def from_json(items: object) -> list[Attachment]:
    """Validate a parsed JSON array of attachments. Raises `AttachmentError`."""
    if not isinstance(items, list) or len(items) > COUNT_MAX:
        raise AttachmentError(f"attachments: expected a list of at most {COUNT_MAX} items")
    try:
        return [_parse_item(item) for item in items]
    except AttachmentError:
        raise
    except (ValueError, RecursionError) as error:
        raise AttachmentError("attachments: invalid base64, Unicode or number") from error


def encode(attachments: Iterable[Attachment]) -> bytes:
    """Serialise attachments for the field; empty when there are none."""
    items = b",".join(map(_encode_item, attachments))
    return b"[%s]" % items if items else b""


def _parse_item(item: object) -> Attachment:
    if not isinstance(item, dict) or len(item.keys() & {"base64", "data", "url"}) != 1:
        raise AttachmentError("attachments: each item needs exactly one of base64, data and url")
    name = _check_text(item.get("name") or "", "name", LABEL_MAX_CHARS)
    media_type = _check_text(item.get("media_type") or "", "media_type", LABEL_MAX_CHARS)
    if "data" in item:
        check_depth(item["data"])
        text = json.dumps(item["data"], ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        return Attachment("data", text.encode(), name, media_type)
    if "url" in item:
        url = _check_text(item["url"], "url", URL_MAX_CHARS)
        return Attachment("url", url.encode(), name, media_type)
    encoded = _check_text(item["base64"], "base64", FIELD_MAX_BYTES)
    return Attachment("base64", base64.b64decode(encoded, validate=True), name, media_type)


def check_depth(data: object) -> None:
    """Raises `AttachmentError` if parsed JSON is nested too deeply for some reader."""
    level = [data]
    for _ in range(DATA_MAX_DEPTH):
        children: list[object] = []
        for parent in level:
            if isinstance(parent, dict):
                children += parent.values()
            elif isinstance(parent, list):
                children += parent
        level = children
    if level:
        raise AttachmentError(f"attachments: data is nested more than {DATA_MAX_DEPTH} levels deep")


def _check_text(value: object, key: str, max_chars: int) -> str:
    if not isinstance(value, str) or len(value) > max_chars:
        raise AttachmentError(f"attachments: {key} must be text of at most {max_chars} characters")
    return value


def _encode_item(attachment: Attachment) -> bytes:
    labels = {"name": attachment.name, "media_type": attachment.media_type}
    members = {key: json.dumps(value).encode() for key, value in labels.items() if value}
    match attachment.kind:
        case "base64":
            members["base64"] = b'"%s"' % base64.b64encode(attachment.body)
        case "url":
            members["url"] = json.dumps(attachment.body.decode()).encode()
        case "data":
            members["data"] = attachment.body  # already JSON
    pairs = [b'"%s":%s' % (key.encode(), text) for key, text in members.items()]
    return b"{%s}" % b",".join(pairs)
