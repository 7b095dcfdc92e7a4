"""Deterministic identifiers: the same input gives the same id in every process and release."""

import functools
import hashlib
from typing import Final

# Part of every digest. A different encoding needs a new version, because stored ids must keep their
# meaning.
_VERSION: Final = b"corral-id/1"
HEX_LENGTH_MIN: Final = 16
HEX_LENGTH_MAX: Final = 64


def digest(domain_tag: str, *fields: bytes | str) -> bytes:
    """SHA-256 (32 bytes) over the domain tag and the fields, each preceded by its length.

    `("ab", "c")` and `("a", "bc")` differ, as do equal fields under different tags. A `str` is
    encoded as UTF-8. Raises `ValueError` for an empty tag, and `UnicodeEncodeError` for text that
    cannot be encoded.
    """
    parts = [_encode_tag(domain_tag)]
    for field in fields:
        data = field.encode() if isinstance(field, str) else field
        parts += (len(data).to_bytes(8, "big"), data)
    return hashlib.sha256(b"".join(parts)).digest()


@functools.lru_cache(maxsize=64)  # there are few tags, and each is used for every event
def _encode_tag(domain_tag: str) -> bytes:
    if not domain_tag:
        raise ValueError("the domain tag must not be empty")
    data = domain_tag.encode()
    return _VERSION + len(data).to_bytes(8, "big") + data


def hex_id(domain_tag: str, *fields: bytes | str, length: int = 32) -> str:
    """The first `length` lower-case hex digits of `digest` (4 bits each; 16 to 64)."""
    if not HEX_LENGTH_MIN <= length <= HEX_LENGTH_MAX:
        raise ValueError(f"length must be {HEX_LENGTH_MIN} to {HEX_LENGTH_MAX}, not {length}")
    return digest(domain_tag, *fields).hex()[:length]


def new_uuid() -> str:
    """A random UUID (version 4) in its 36-character form."""
    import uuid  # rarely needed, and a tenth of this module's import time

    return str(uuid.uuid4())
