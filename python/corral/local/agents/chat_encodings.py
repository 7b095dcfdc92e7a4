"""Decode an attached file whose encoding nobody has named."""

import codecs
import contextlib
import re

_BYTE_ORDER_MARKS = {
    (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE): "utf-32",
    (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE): "utf-16",
}


def decode_text(data: bytes) -> str | None:
    """Return a file's text, or None if it is binary or in an unknown encoding."""
    encodings = [name for marks, name in _BYTE_ORDER_MARKS.items() if data.startswith(marks)]
    for name, high_bytes in (("utf-16-le", data[1::2]), ("utf-16-be", data[::2])):
        if high_bytes.count(0) > 0.9 * len(high_bytes):  # Latin text without a byte order mark
            encodings.append(name)
    encodings.append("utf-8-sig")
    if len(data.decode("ascii", errors="ignore")) > 0.8 * len(data):
        encodings.append("cp1252")
    for encoding in encodings:
        with contextlib.suppress(UnicodeDecodeError):
            text = data.decode(encoding)
            return None if re.search(r"\A%PDF-|[\x00-\x06\x0e-\x19]", text) else text
    return None
