"""Recognise audio among attachments, and read its length from the container. No I/O."""

import mimetypes
import re
import struct
from typing import Final

from corral.cowboy.attachments import Attachment

OPUS_RATE_HZ: Final = 48_000  # of an Opus stream's positions, whatever was recorded
HEADER_MAX_BYTES: Final = 4096

_CONTAINERS: Final = re.compile(
    rb"(?P<ogg>OggS.{24,278}?(?:OpusHead|\x01vorbis))|(?P<wav>RIFF.{4}WAVE)|(?P<flac>fLaC)"
    rb"|(?P<m4a>.{4}ftypM4A)",
    re.DOTALL,
)
_UNTYPED: Final = ("", "application/octet-stream", "application/ogg")
_OGG_PAGE: Final = b"OggS\0"


def is_audio(attachment: Attachment) -> bool:
    return attachment.kind == "base64" and find_media_type(attachment).startswith("audio/")


def find_media_type(attachment: Attachment) -> str:
    """Return the declared type without parameters. An untyped file is judged by its content."""
    declared = attachment.media_type.partition(";")[0].strip().lower()
    if declared in _UNTYPED and (container := find_container(attachment.body)):
        return "audio/mp4" if container == "m4a" else f"audio/{container}"
    return declared


def find_container(body: bytes) -> str | None:
    match = _CONTAINERS.match(body)
    return match.lastgroup if match else None


def choose_suffix(attachment: Attachment) -> str:
    """Hosted transcribers tell the format by the file's suffix."""
    if container := find_container(attachment.body):
        return f".{container}"
    if own := re.search(r"\.[A-Za-z0-9]{2,4}\Z", attachment.name):
        return own[0].lower()
    return mimetypes.guess_extension(find_media_type(attachment)) or ""


def read_duration_s(body: bytes) -> float | None:
    """Return the length that an Ogg, WAV, FLAC or MP4 file states, or None."""
    try:
        match find_container(body):
            case "ogg":
                return _read_ogg_duration_s(body)
            case "wav":
                return _read_wav_duration_s(body)
            case "flac":
                bits: int = struct.unpack_from(">Q", body, 18)[0]
                return (bits & (1 << 36) - 1) / (bits >> 44)
        return _read_mp4_duration_s(body) if body[4:8] == b"ftyp" else None
    except (struct.error, ValueError, IndexError, ZeroDivisionError):
        return None


def _read_ogg_duration_s(body: bytes) -> float | None:
    """The last page has the position of its last sample."""
    rate_hz = OPUS_RATE_HZ
    if b"OpusHead" not in body[:300]:
        (rate_hz,) = struct.unpack_from("<I", body, body.index(b"\x01vorbis") + 12)
    page = body.rindex(_OGG_PAGE)
    position: int = struct.unpack_from("<q", body, page + 6)[0]
    is_same_stream = body[page + 14 : page + 18] == body[14:18]
    return position / rate_hz if is_same_stream and position >= 0 else None


def _read_wav_duration_s(body: bytes) -> float:
    """A streamed file does not state its size, so that is measured."""
    header = body[:HEADER_MAX_BYTES]
    bytes_per_s: int = struct.unpack_from("<I", header, header.index(b"fmt ") + 16)[0]
    return (len(body) - header.index(b"data") - 8) / bytes_per_s


def _read_mp4_duration_s(body: bytes) -> float | None:
    header = body.index(b"mvhd", body.index(b"moov")) + 4
    layout = ">20xIQ" if body[header] == 1 else ">12xII"
    ticks_per_s, ticks = struct.unpack_from(layout, body, header)
    return None if ticks in (2**32 - 1, 2**64 - 1) else float(ticks / ticks_per_s)
