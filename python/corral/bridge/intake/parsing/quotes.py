"""Extract what a message carries besides its text: a file, or the message it replies to."""

import re
from collections.abc import Mapping
from typing import Any, Final

from corral.bridge.incoming import Attachment
from corral.bridge.intake.parsing import mentions, message_types
from corral.bridge.matrix.fields import as_dict, as_int, as_list, as_text
from corral.core.text import storable

FILE_TYPES: Final = message_types.FILE
NAME_MAX_CHARS: Final = 200
QUOTE_MAX_CHARS: Final = 24_000
UNREADABLE: Final = "[This is a reply to a message that is unavailable.]"
ONLY_FALLBACK: Final = "[This message is of an unsupported type. Parts of it may be missing here.]"
SHORTENED: Final = " [shortened] "
POLL_TEXT: Final = "org.matrix.msc1767.text"
_FILE_DEPTH: Final = 3  # an encrypted file's deepest field is the list `key.key_ops`
_MEDIA_TYPE: Final = re.compile(r"[\w.+-]{1,100}/[\w.+-]{1,100}", re.ASCII)


def extract_attachments(content: Mapping[str, Any]) -> tuple[Attachment, ...]:
    """A gallery's malformed item is kept: its download fails, which the sender is told."""
    if message_types.is_gallery(content):
        return tuple(_read_file(as_dict(item)) for item in as_list(content.get("itemtypes")))
    if content.get("msgtype") in FILE_TYPES:
        return (_read_file(content),)
    if message_types.is_unknown(content):
        file = _read_file(content)
        return (file,) if file.uri.startswith("mxc://") else ()
    return ()


def _read_file(content: Mapping[str, Any]) -> Attachment:
    info = as_dict(content, "info")
    encrypted = as_dict(content, "file")
    name = as_text(content.get("filename")) or as_text(content.get("body")) or "file"
    declared = _MEDIA_TYPE.match(as_text(info.get("mimetype")) or "")
    return Attachment(
        uri=as_text((encrypted or content).get("url")) or "",
        name=name[:NAME_MAX_CHARS],
        media_type=declared[0].lower() if declared else "application/octet-stream",
        size=max(0, as_int(info.get("size")) or 0),
        encrypted=_prune(encrypted, _FILE_DEPTH) or None,
    )


def _prune(value: Any, depth: int) -> Any:
    """Drop deeper levels: a value that cannot be serialised would fail its whole transaction."""
    if isinstance(value, dict):
        return {key: _prune(item, depth - 1) for key, item in value.items()} if depth else None
    if isinstance(value, list):
        return [_prune(item, depth - 1) for item in value] if depth else None
    return value


def format_quote(author: object, content: Mapping[str, Any], max_bytes: int = 2**31) -> str:
    """Format a message as a Markdown quotation with its author, shortened to fit."""
    text = extract_text(content)
    if text is None or not as_text(author):
        return UNREADABLE if len(UNREADABLE) <= max_bytes else ""
    if len(text) > QUOTE_MAX_CHARS:
        text = shorten(text, len(text[:QUOTE_MAX_CHARS].encode()))
    heading = f"Quoted message from {author}:"
    lines = "".join(f"\n> {line}" for line in text.splitlines())
    free_bytes = max_bytes - len(heading.encode())
    if free_bytes <= 2 * len(SHORTENED):
        return ""
    return heading + shorten(lines, free_bytes)


def extract_text(content: Mapping[str, Any]) -> str | None:
    """Return the text of a message that is shown to an agent."""
    body = content.get("body", content.get(POLL_TEXT))
    if not isinstance(body, str):
        return None
    if "m.relates_to" in content:
        body = mentions.without_fallback(body)
    return complete_text(storable(body), content)


def read_body(content: Mapping[str, Any]) -> str:
    body = content.get("body")
    return body if isinstance(body, str) else ""


def complete_text(text: str, content: Mapping[str, Any]) -> str:
    """Add what a message's body leaves out. With its note, a fallback text is no yes or command."""
    if not message_types.is_extension(content):
        return add_location(text, content)
    if not text.strip():  # like a single file without a caption
        text = ", ".join(file.name for file in extract_attachments(content))
    if text and message_types.is_unknown(content):
        return f"{text}\n\n{ONLY_FALLBACK}"
    return text


def add_location(text: str, content: Mapping[str, Any]) -> str:
    if content.get("msgtype") != "m.location":
        return text
    uri = as_text(content.get("geo_uri"))
    if not uri or uri in text:
        return text
    return f"{text}\n{uri}".lstrip()


def shorten(text: str, max_bytes: int) -> str:
    """Cut out the middle: a follow-up refers to the end as often as to the beginning."""
    data = text.encode()
    if len(data) <= max_bytes:
        return text
    half = (max_bytes - len(SHORTENED)) // 2
    return data[:half].decode(errors="ignore") + SHORTENED + data[-half:].decode(errors="ignore")
