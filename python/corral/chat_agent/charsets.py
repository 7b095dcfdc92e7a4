"""Decode an attached file whose encoding nobody has named."""

import contextlib
import re
import site
import sys
from dataclasses import dataclass

from corral.core import files

_BINARY = re.compile(r"\A%PDF-|[\x00-\x06\x0e-\x19]")
_ASCII_LINE = re.compile(rb"(?<=\n)[\t\r -~]*\n")  # except the first, which may name the encoding
_ISO_2022_JP_ESCAPE = b"\x1b$B"


@dataclass(frozen=True)
class DecodedFile:
    """A file's text. `guess` names its encoding, unless that is UTF-8 or has a byte order mark."""

    text: str
    guess: str = ""


def decode_text(data: bytes) -> DecodedFile | None:
    """Return a file's text, or None if it is binary."""
    # ISO-2022-JP writes Japanese with ASCII's bytes, so it would pass for UTF-8.
    is_iso_2022_jp = data.isascii() and _ISO_2022_JP_ESCAPE in data
    with contextlib.suppress(UnicodeDecodeError):
        text = files.decode(data, keep_newlines=True)
        if not is_iso_2022_jp and not _BINARY.search(text):
            return DecodedFile(text)
    encoding = _guess_encoding(data)
    if encoding is None:
        return None
    text = data.decode(encoding, errors="replace")
    return None if _BINARY.search(text) else DecodedFile(text, encoding)


def _guess_encoding(data: bytes) -> str | None:
    if sys.flags.no_site:  # saved commands have -S, which leaves out the installed libraries
        site.main()
    import chardet  # here, because the agent starts once per message and seldom needs it

    # The ASCII rows of a table would outweigh its few rows in another language.
    sample = _ASCII_LINE.sub(b"", data)
    return chardet.detect(sample, prefer_superset=True, no_match_encoding=None)["encoding"]
