"""Recognise audio among attachments, and read its length from the container."""

import io
import mimetypes
import re
from typing import TYPE_CHECKING, Final

from corral.core.wire.attachments import Attachment

if TYPE_CHECKING:
    from tinytag import TinyTag

# Even compressed silence takes more. A file with less states a length that it cannot hold.
BITS_PER_S_MIN: Final = 400

_CONTAINERS: Final = re.compile(
    rb"(?P<ogg>OggS.{24,278}?(?:OpusHead|\x01vorbis))|(?P<wav>RIFF.{4}WAVE)|(?P<flac>fLaC)"
    rb"|(?P<m4a>.{4}ftypM4A)",
    re.DOTALL,
)
_RAW_AAC: Final = (b"\xff\xf1", b"\xff\xf9")  # tinytag would measure it as MP3
_UNTYPED: Final = ("", "application/octet-stream", "application/ogg")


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
    """Return the length that a file states, or None if it states none or its size contradicts it.

    A streamed file may state the largest possible length, and a part of a broadcast its position.
    """
    header = _read_header(body)
    if header is None or not header.duration:
        return None
    bits_per_s_min: float = BITS_PER_S_MIN
    if find_container(body) == "wav" and header.bitrate:  # which is constant, in kbit/s
        bits_per_s_min = max(bits_per_s_min, header.bitrate * 1000)
    if header.duration > len(body) * 8 / bits_per_s_min:
        return None
    return header.duration


def estimate_duration_min_s(body: bytes) -> float:
    """Return the length of uncompressed audio of this size, or 0 if the format does not tell it.

    Compressed audio is longer still, so this bounds a streamed WAV or FLAC file from below.
    """
    header = _read_header(body)
    if header is None or not (header.samplerate and header.channels and header.bitdepth):
        return 0
    return len(body) * 8 / (header.samplerate * header.channels * header.bitdepth)


def _read_header(body: bytes) -> TinyTag | None:
    import tinytag  # here, to keep it out of an idle runner's memory

    if body.startswith(_RAW_AAC):
        return None
    try:
        return tinytag.TinyTag.get(file_obj=io.BytesIO(body), tags=False)
    except tinytag.TinyTagException:
        return None
