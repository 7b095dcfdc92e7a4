"""Sort messages by their `msgtype`. No I/O."""

from collections.abc import Mapping
from typing import Any, Final

TEXT: Final = frozenset({"m.text", "m.emote"})
FILE: Final = ("m.file", "m.image", "m.audio", "m.video")
GALLERY: Final = ("m.gallery", "dm.filament.gallery")  # MSC4274
# These are the starts of types. No person writes the first group.
_FOR_CLIENTS: Final = ("m.key.verification.", "m.server_notice", "m.bad.encrypted")
_EFFECTS: Final = ("nic.custom.", "io.element.effect")
_KNOWN: Final = frozenset({*TEXT, *FILE, *GALLERY, "m.location", "m.notice"})


def is_for_clients(content: Mapping[str, Any]) -> bool:
    return str(content.get("msgtype")).startswith(_FOR_CLIENTS)


def is_gallery(content: Mapping[str, Any]) -> bool:
    return content.get("msgtype") in GALLERY


def is_unknown(content: Mapping[str, Any]) -> bool:
    """Whether it is a person's message of which only the fallback text and a file can be read."""
    msgtype = content.get("msgtype")
    if not isinstance(msgtype, str) or msgtype in _KNOWN:
        return False
    return not msgtype.startswith((*_FOR_CLIENTS, *_EFFECTS))


def is_extension(content: Mapping[str, Any]) -> bool:
    """Such a message's `body` is the person's own text, and may be missing."""
    return is_gallery(content) or is_unknown(content)
