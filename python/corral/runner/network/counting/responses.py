"""Find the usage in a response while it streams, with little work and bounded memory.

Only lines that hold usage are parsed. For a response that lacks its usage, the generated text is
measured in samples, because most bytes of a stream are the envelopes of its events.
"""

import json
import math
import re
from typing import Final

from corral.core import codec
from corral.runner.network.counting.reports import Fields, Report, is_error
from corral.runner.network.counting.usage import BYTES_PER_TOKEN, MODEL_MAX_CHARS

LINE_MAX_BYTES: Final = 1024 * 1024  # of a longer line or JSON body, only both ends are kept
LINE_HEAD_BYTES: Final = 128
LINE_TAIL_BYTES: Final = 64 * 1024
SAMPLE_BYTES: Final = 4096
STREAM_BYTES_PER_TOKEN_MAX: Final = 400  # for events of an unknown kind
_USAGE: Final = re.compile(rb'"(usage|usageMetadata)"\s*:\s*(?=\{)')
_REPORT: Final = re.compile(rb'"(usage|usageMetadata|groundingMetadata)"\s*:\s*(?=\{)')
_MODEL: Final = re.compile(rb'"model(?:Version)?"\s*:\s*"([^"]+)"')
_TEXT: Final = re.compile(
    rb'"(?:text|delta|content|thinking|partial_json|arguments|reasoning|reasoning_content)"'
    rb': ?"((?:[^"\\]++|\\.)*+)'
)
_QUERIES: Final = b'"webSearchQueries"'
_ECHO: Final = re.compile(rb"response\.(created|in_progress|queued)")  # these repeat the request


class ResponseReader:
    """Reads one response: server-sent events, or a JSON value."""

    def __init__(self) -> None:
        self.report = Report()
        self.size_bytes = 0
        self.has_failed = False  # whether the latest measured event is an error
        self.first_model = ""
        self._is_json: bool | None = None
        self._unfinished = bytearray()  # the last line, or the JSON value
        self._running_count = b""  # Gemini's latest line, which is parsed only if it is needed
        self._unmeasured: list[bytes] = []
        self._text_bytes = 0.0

    def feed(self, chunk: bytes) -> bool:
        """Return whether the chunk has a final report. This runs for every token."""
        self.size_bytes += len(chunk)
        self._unmeasured.append(chunk)
        if self._is_json is not False:
            if self._is_json is None and chunk.strip():
                self._is_json = chunk.lstrip().startswith((b"{", b"["))
            if self._is_json:
                return self._feed_json(chunk)
        if self._unfinished or not chunk.endswith(b"\n"):
            chunk = self._complete_lines(chunk)
        may_report = b'"usage' in chunk or _QUERIES in chunk
        return may_report and self._read_lines(chunk)

    def finish(self) -> None:
        """Call at the end of a response that was not cut off."""
        rest = bytes(self._unfinished)
        if not self._is_json:
            self._read_lines(rest)
        elif not self.report.is_final:
            self._read_value(rest)
        self._read_running_count()
        self.report.is_final |= self.report.has_output

    def estimate_output_tokens(self) -> int:
        """Measure the chunks since the last call, release them, and bring `report` up to date."""
        self._read_running_count()
        data = b"".join(self._unmeasured)
        self._unmeasured.clear()
        if not self.first_model and (named := _MODEL.search(data)):
            self.first_model = named[1].decode(errors="replace")[:MODEL_MAX_CHARS]
        if self._is_json:
            self.has_failed = _has_error(bytes(self._unfinished))
            return math.ceil(self.size_bytes / BYTES_PER_TOKEN)
        if b'"error"' in data:
            is_first = not self._text_bytes and not _measure_text(data)
            self.has_failed = is_first and _has_error(data[data.rfind(b"data: {") :])
        self._text_bytes += _measure_text(data)
        least = self.size_bytes / STREAM_BYTES_PER_TOKEN_MAX
        return math.ceil(max(self._text_bytes / BYTES_PER_TOKEN, least))

    def _feed_json(self, chunk: bytes) -> bool:
        self._keep(chunk)
        closer = b"]" if self._unfinished.startswith(b"[") else b"}"
        may_be_whole = chunk[-3:].rstrip().endswith(closer)
        if may_be_whole and (events := _parse_events(bytes(self._unfinished))):
            self._add_events(events)
            self.report.is_final |= self.report.has_output
        return self.report.is_final

    def _keep(self, data: bytes) -> None:
        self._unfinished += data
        if len(self._unfinished) > LINE_MAX_BYTES:
            self._unfinished[LINE_HEAD_BYTES:-LINE_TAIL_BYTES] = b"\0"  # which no JSON has

    def _complete_lines(self, chunk: bytes) -> bytes:
        end = chunk.rfind(b"\n") + 1
        lines = b""
        if end:
            lines = b"".join((self._unfinished, memoryview(chunk)[:end]))
            self._unfinished.clear()
        self._keep(chunk[end:])
        return lines

    def _read_lines(self, lines: bytes) -> bool:
        end = 0
        while found := _REPORT.search(lines, end):
            start = lines.rfind(b"\n", 0, found.start()) + 1
            end = lines.find(b"\n", found.end()) + 1 or len(lines)
            line = lines[start:end]
            if _QUERIES in line:  # it may lack a count
                self._read_running_count()
            self._running_count = b""
            is_last = self.report.is_final or b'"finishReason"' in line
            if found[1] == b"usage" or is_last or _QUERIES in line:
                self._read_value(line)
            else:
                self._running_count = line
        return bool(end) and self.report.is_final

    def _read_running_count(self) -> None:
        if self._running_count:
            self._read_value(self._running_count)
            self._running_count = b""

    def _read_value(self, value: bytes) -> None:
        self._add_events(_parse_events(value) or _parse_last_usage(value))

    def _add_events(self, events: list[Fields]) -> None:
        for event in events:
            self.report.add(event)


def _parse_events(value: bytes) -> list[Fields]:
    """Gemini streams a JSON list unless it is asked for events."""
    parsed = codec.parse(value.removeprefix(b"data:"))
    events = parsed if isinstance(parsed, list) else [parsed]
    return [event for event in events if isinstance(event, dict)]


def _parse_last_usage(value: bytes) -> list[Fields]:
    """Read a value whose middle was dropped. Every protocol puts the usage after the content."""
    found = list(_USAGE.finditer(value))
    if not found or _ECHO.search(value, 0, LINE_HEAD_BYTES):
        return []
    try:
        usage, _ = json.JSONDecoder().raw_decode(value[found[-1].end() :].decode(errors="replace"))
    except ValueError, RecursionError:
        return []
    return [{found[-1][1].decode(): usage}]


def _has_error(value: bytes) -> bool:
    first = value.partition(b"\n")[0] if value.startswith(b"data:") else value
    return b'"error"' in first and any(map(is_error, _parse_events(first)))


def _measure_text(data: bytes) -> float:
    """Return how many of these bytes are generated text, judged by the last lines."""
    if b"\n" not in data:  # the middle of a long event
        return len(data) if len(data) > SAMPLE_BYTES else 0
    start = data.rfind(b"\n", 0, max(0, len(data) - SAMPLE_BYTES)) + 1
    text_bytes = sum(map(len, _TEXT.findall(data, start)))
    return text_bytes * len(data) / (len(data) - start)
