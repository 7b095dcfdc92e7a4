"""Recognise the image formats that model APIs accept."""

import re
from typing import Final

_SIGNATURES: Final = re.compile(
    rb"(?P<png>\x89PNG\r\n)|(?P<jpeg>\xff\xd8\xff)|(?P<gif>GIF8[79]a)|(?P<webp>RIFF.{4}WEBP)",
    re.DOTALL,
)


def find_image_type(data: bytes) -> str | None:
    """Return the media type of a PNG, JPEG, GIF or WebP file, and None for any other file.

    Only the content counts, because senders mislabel images.
    """
    signature = _SIGNATURES.match(data)
    return f"image/{signature.lastgroup}" if signature else None
