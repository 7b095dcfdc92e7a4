"""Encode and parse frames: one JSON object per line, with a size limit. No I/O."""

import json
from collections.abc import Iterator, Mapping
from typing import Any, ClassVar

from corral.core.errors import CorralError


class FrameError(CorralError):
    """A frame is too long, is not JSON, or does not have the fields of its kind."""

    code: ClassVar[str] = "runner_frame_invalid"


def dump(fields: Mapping[str, object], max_bytes: int) -> bytes:
    """Encode ``fields`` as a frame with its newline. Raises `FrameError` if it is too long."""
    line = json.dumps(fields, separators=(",", ":")).encode("ascii") + b"\n"
    if len(line) > max_bytes:
        raise FrameError(f"the frame has {len(line)} bytes, at most {max_bytes} are allowed")
    return line


def load(line: bytes, max_bytes: int) -> dict[str, Any]:
    """Parse one line as a JSON object. Raises `FrameError`."""
    if len(line) > max_bytes:
        raise FrameError(f"the frame has {len(line)} bytes, at most {max_bytes} are allowed")
    try:
        value = json.loads(line.decode("utf-8"))
    except (ValueError, RecursionError) as error:
        raise FrameError("the frame is not JSON") from error
    if not isinstance(value, dict):
        raise FrameError("the frame is not an object")
    return value


class FrameSplitter:
    """Splits a byte stream into lines, without their newlines.

    A line longer than ``max_bytes``, newline included, raises `FrameError` before more of it is
    buffered.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._parts: list[bytes] = []
        self._held_bytes = 0

    def feed(self, data: bytes) -> Iterator[bytes]:
        start = 0
        while (end := data.find(b"\n", start)) >= 0:
            self._check(end - start + 1)
            line = data[start:end]
            if self._parts:
                line = b"".join([*self._parts, line])
                self._parts.clear()
                self._held_bytes = 0
            start = end + 1
            yield line
        if start < len(data):
            self._check(len(data) - start + 1)
            self._parts.append(data[start:])
            self._held_bytes += len(data) - start

    def _check(self, more_bytes: int) -> None:
        if self._held_bytes + more_bytes > self._max_bytes:
            raise FrameError(f"a frame has more than {self._max_bytes} bytes")
