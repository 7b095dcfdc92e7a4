"""Decode an attached file whose encoding nobody has named.

Text that is not Unicode is read as Windows-1252. Nearly any bytes are valid in that encoding, so
only spellings that no Western language has can show that the file is in another one.
"""

import codecs
import contextlib
import re

_WESTERN = "cp1252"
_GUESSES = {
    _WESTERN: "Windows-1252",
    "utf-16-le": "UTF-16",
    "utf-16-be": "UTF-16",
    "iso2022_jp": "ISO-2022-JP",
}
_BYTE_ORDER_MARKS = {
    (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE): "utf-32",
    (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE): "utf-16",
}
_BINARY = re.compile(r"\A%PDF-|[\x00-\x06\x0e-\x19]")
_ACCENTED = "[À-ÖØ-öø-ÿŒœŠšŽžŸ]"
_LETTER = f"(?:[A-Za-z]|{_ACCENTED})"
_ACCENTED_PAIR = re.compile(f"(?=({_ACCENTED}{{2}}))")
_WESTERN_PAIR = re.compile(
    "ç[àáâãéêíóôõú]|[éí]ç|é[âéèœ]|[äöü][äöüß]|[æøå]{2}|[áéíóú]ñ|ñ[áéíóú]|[áæéíóöúý][ðþ]|[ðþ][áæéíóöúý]",
    re.IGNORECASE,
)
_SYMBOL = re.compile(rf"(?!{_ACCENTED})[^\0-\x7f]")
# The places where Western text has each symbol.
_USUAL_SYMBOL = re.compile(
    rf"""[\xa0\xad–—…‘’´·•°×€™®²«»‹›]
      | (?<!{_LETTER})[“”„‚¿¡] | [“”](?!{_LETTER})
      | (?<=[\d.nNM])[ªº](?![a-z]) | (?<=[\dmx)])[¹³](?![a-z])
      | (?<!{_LETTER})µ(?![^\0-\x7f])
      | (?<!{_LETTER}|’)[£¥¢§¶©±÷¼½¾‰†‡](?![a-z]{{3}}|[^\0-\x7f\xa0§])
    """,
    re.VERBOSE,
)
_CENTRAL_EUROPEAN = re.compile(r"[ìù][a-z]|õ(?!e)|iæ\b")  # ě, ů, ő and ć


def decode_text(data: bytes) -> str | None:
    """Return a file's text, or None if it is binary or in an unknown encoding."""
    encoding = _find_encoding(data)
    if encoding is None:
        return None
    text = data.decode(encoding)
    return None if _BINARY.search(text) else text


def is_binary(data: bytes) -> bool:
    return _BINARY.search(data.decode("latin-1")) is not None


def name_guessed_encoding(data: bytes) -> str:
    """Return the encoding that `decode_text` uses, unless the file is UTF-8 or names its own."""
    return _GUESSES.get(_find_encoding(data) or "", "")


def is_encoding_unsure(data: bytes) -> bool:
    """Whether `decode_text` reads the file as Western text, although it does not look like any."""
    if _find_encoding(data) != _WESTERN:
        return False
    text = data.decode(_WESTERN)
    if not all(map(_WESTERN_PAIR.fullmatch, _ACCENTED_PAIR.findall(text))):
        return True  # a word in another alphabet
    letters = set(text.lower())
    if letters & set("ðýþ") and not letters & set("áæíóú"):
        return True  # Turkish or Romanian, and not Icelandic
    if "ý" in letters and not letters & set("ðþ"):
        return True  # Czech or Slovak
    if letters & set("šž") and letters & set("æèëðøû"):
        return True  # a Slavic or Baltic language
    if _CENTRAL_EUROPEAN.search(text):
        return True
    return not all(_USUAL_SYMBOL.match(text, symbol.start()) for symbol in _SYMBOL.finditer(text))


def _find_encoding(data: bytes) -> str | None:
    """Return the first plausible encoding in which all of the data is valid, or None."""
    encodings = [name for marks, name in _BYTE_ORDER_MARKS.items() if data.startswith(marks)]
    for name, high_bytes in (("utf-16-le", data[1::2]), ("utf-16-be", data[::2])):
        if high_bytes.count(0) > 0.9 * len(high_bytes):  # Latin text without a byte order mark
            encodings.append(name)
    if b"\x1b$B" in data:  # Japanese in seven bits, which is valid UTF-8 too
        encodings.append("iso2022_jp")
    encodings.append("utf-8-sig")
    if len(data.decode("ascii", errors="ignore")) > 0.8 * len(data):
        encodings.append(_WESTERN)
    for encoding in encodings:
        with contextlib.suppress(UnicodeDecodeError):
            data.decode(encoding)
            return encoding
    return None
