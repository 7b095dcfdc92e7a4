"""Resend the messages in a JSONL file: `tamq replay FILE`.

A line is a capture record, or an object with the fields of a `send`. Its idempotency key is the
original message id, or else a digest of the line, so repeating a replay sends nothing new. Only
blank lines and capture records without a message are skipped. Any other line is sent or refused.
"""

import codecs
import contextlib
import io
import itertools
import json
import os
import stat
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from corral.core.files import find_encoding
from corral.core.ids import hex_id
from corral.tamq.errors import (
    AmbiguousEndpointError,
    InvalidRequestError,
    TamqError,
    UnavailableTamqError,
)
from corral.tamq.protocol import frames

CLIENT_ID: Final = "tamq-replay"
PROVENANCE: Final = "replay"
_DIGEST_TAG: Final = "corral.tamq.replay"
_CARRIED: Final = ("sender_repo", "target_repo", "correlation_id", "metadata", "body")
_NOT_IN_DIGEST: Final = ("op", "protocol", "provenance")
LINE_MAX_BYTES: Final = 2 * frames.FRAME_MAX_BYTES  # a request and its response

Ask = Callable[[Mapping[str, object]], Mapping[str, Any]]


@dataclass
class Report:
    """Line numbers start at 1. `refused` holds each refused line's error."""

    sent: list[int] = field(default_factory=list)
    deduplicated: list[int] = field(default_factory=list)
    skipped: list[int] = field(default_factory=list)
    refused: dict[int, dict[str, object]] = field(default_factory=dict)

    def as_dict(self) -> dict[str, object]:
        refused = [{"line": line, **error} for line, error in self.refused.items()]
        return {
            "sent": len(self.sent),
            "deduplicated": len(self.deduplicated),
            "skipped": len(self.skipped),
            "refused": refused,
        }


@dataclass(frozen=True, slots=True)
class _Message:
    fields: dict[str, Any]
    key: str
    identified: bool  # the line has an id, so an equal line is the same message
    replayed: bool = False  # captured from an earlier replay
    captured_endpoint: object = None

    def request(self) -> dict[str, object]:
        own = {"client_id": CLIENT_ID, "idempotency_key": self.key, "provenance": PROVENANCE}
        return {"op": "send", **own, **self.fields}


def replay(lines: Iterable[bytes], ask: Ask, endpoint: str | None = None) -> Report:
    """Send the lines in order. `endpoint` overrides each line's own.

    Raises `UnavailableTamqError` if TAMQ itself is unavailable.
    """
    report = Report()
    seen: Counter[str] = Counter()
    for number, line in enumerate(lines, 1):
        try:
            message = _parse(line)
            if message is None or (message.replayed and seen[message.key]):
                report.skipped.append(number)
                continue
            seen[message.key] += 1
            answer = _send(message, ask, endpoint, seen[message.key])
        except TamqError as error:
            # An unavailable session has ids; an unavailable service has none.
            if isinstance(error, UnavailableTamqError) and not error.ids:
                error.message = f"line {number}: {error.message}"
                raise
            report.refused[number] = error.wire()
        else:
            if answer["deduplicated"]:
                report.deduplicated.append(number)
            else:
                report.sent.append(number)
    return report


def _send(message: _Message, ask: Ask, endpoint: str | None, occurrence: int) -> Mapping[str, Any]:
    """Send a message. `occurrence` counts the lines with its key so far, this one included."""
    request = message.request()
    # Identical lines without an id are separate messages, so each needs its own key.
    if occurrence > 1 and not message.identified:
        request["idempotency_key"] = f"{message.key}-{occurrence}"
    if endpoint is not None:
        request["endpoint_id"] = endpoint
    try:
        return ask(request)
    except AmbiguousEndpointError:
        # A capture usually outlives its sessions, so its endpoint only chooses among several.
        if message.captured_endpoint is not None:
            with contextlib.suppress(UnavailableTamqError):
                return ask(request | {"endpoint_id": message.captured_endpoint})
        raise


def _parse(line: bytes) -> _Message | None:
    """Return a line's message, or None if the line is to be skipped."""
    if len(line) > LINE_MAX_BYTES:
        raise InvalidRequestError(f"the line is longer than {LINE_MAX_BYTES} bytes")
    try:
        text = line.decode("utf-8-sig").strip()
        if not text:
            return None
        entry = json.loads(text)
    except UnicodeDecodeError:
        raise InvalidRequestError("the line is not UTF-8; save the file as UTF-8") from None
    except ValueError, RecursionError:
        raise InvalidRequestError("the line is not valid JSON; write one object per line") from None
    if not isinstance(entry, dict):
        raise InvalidRequestError("the line is not a JSON object; write one object per line")
    if "body" not in entry:
        if entry.get("kind") == "attempt" and "message_id" in entry:
            return None
        if entry.get("kind") == "exchange" and isinstance(entry.get("request"), dict):
            return _parse_captured(entry["request"], entry.get("answer"))
    return _parse_plain(entry)


def _parse_captured(request: dict[str, Any], answer: object) -> _Message | None:
    """Return the message of a captured send. Other operations and refusals give None."""
    answer = answer if isinstance(answer, dict) else {}
    if request.get("op", "send") != "send" or answer.get("ok") is False:
        return None
    if "body" not in request:
        raise InvalidRequestError("body: is not in the capture", hint="set TAMQ_CAPTURE_BODIES")
    # A replay's own send keeps its key. Its new message id would make it a new message each time.
    replayed = request.get("client_id") == CLIENT_ID
    key = request.get("idempotency_key") if replayed else answer.get("message_id")
    if not isinstance(key, str):
        return _parse_plain(request)
    endpoint = request.get("endpoint_id") or answer.get("endpoint_id")
    return _Message(
        _pick(request, _CARRIED),
        key,
        identified=True,
        replayed=replayed,
        captured_endpoint=endpoint,
    )


def _parse_plain(entry: dict[str, Any]) -> _Message:
    if not isinstance(entry.get("body"), str):
        raise InvalidRequestError("body: is missing or is not a string")
    fields = _pick(entry, (*_CARRIED, "endpoint_id"))
    message_id = entry.get("message_id")
    if isinstance(message_id, str) and message_id:
        return _Message(fields, message_id, identified=True)
    # Unknown fields count: another tool's id or timestamp may be all that tells two lines apart.
    content = _pick(entry, sorted(entry.keys() - set(_NOT_IN_DIGEST)))
    try:
        key = hex_id(_DIGEST_TAG, frames.compact(content))
    except ValueError, RecursionError:
        raise InvalidRequestError("the line contains a lone surrogate, NaN or Infinity") from None
    return _Message(fields, key, identified=bool(message_id or entry.get("idempotency_key")))


def _pick(entry: Mapping[str, Any], names: Iterable[str]) -> dict[str, Any]:
    return {name: entry[name] for name in names if entry.get(name) is not None}


def read_lines(data: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the lines of a binary file, each cut off just past `LINE_MAX_BYTES`.

    Lines appended to the file meanwhile are not read, so a replay of a live capture ends.
    """
    if not isinstance(data, io.BufferedIOBase):
        yield from data
        return
    line = b""
    after_cr = False
    for chunk in _as_utf8(_chunks(data)):
        ends_line = b"\n" in chunk or b"\r" in chunk
        if len(line) > LINE_MAX_BYTES and not ends_line:
            continue
        # A CRLF that is split between two chunks is still one line end.
        unread = chunk.removeprefix(b"\n") if after_cr else chunk
        for piece in unread.splitlines(keepends=True):
            line += piece[: LINE_MAX_BYTES + 1 - len(line)]
            if piece.endswith((b"\n", b"\r")):
                yield line
                line = b""
        after_cr = chunk.endswith(b"\r")
    if line:
        yield line


def _chunks(file: io.BufferedIOBase) -> Iterator[bytes]:
    """Yield the file's content. A regular file is read only up to its size at the start."""
    left = sys.maxsize
    with contextlib.suppress(io.UnsupportedOperation):
        status = os.fstat(file.fileno())
        if stat.S_ISREG(status.st_mode):
            left = status.st_size - file.tell()
    while chunk := file.read1(min(left, LINE_MAX_BYTES)):
        left -= len(chunk)
        yield chunk


def _as_utf8(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Transcode a file with a byte order mark, such as the UTF-16 of Windows PowerShell."""
    first = next(chunks, b"")
    whole = itertools.chain([first], chunks)
    encoding = find_encoding(first)
    if encoding == "utf-8":
        yield from whole
        return
    try:
        for text in codecs.iterdecode(whole, encoding, "surrogatepass"):
            yield text.encode(errors="surrogatepass")
    except UnicodeDecodeError:
        raise InvalidRequestError(f"the {encoding.upper()} file is cut off or damaged") from None
