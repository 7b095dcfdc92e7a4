"""Recognise audio among attachments, and read its length from the container. No I/O."""

import mimetypes
import re
from typing import Final

from corral.core.wire.attachments import Attachment
from corral.runner.voice import audio_lengths

_CONTAINERS: Final = re.compile(
    rb"(?P<ogg>OggS.{24,278}?(?:OpusHead|\x01vorbis))|(?P<wav>RIFF.{4}WAVE)|(?P<flac>fLaC)"
    rb"|(?P<m4a>.{4}ftypM4A)",
    re.DOTALL,
)
_UNTYPED: Final = ("", "application/octet-stream", "application/ogg")
_READERS: Final = {
    "ogg": audio_lengths.read_ogg_s,
    "wav": audio_lengths.read_wav_s,
    "flac": audio_lengths.read_flac_s,
    "m4a": audio_lengths.read_mp4_s,
}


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
    """Return the length of an Ogg, WAV, FLAC or MP4 file's audio, or None if it is unknown."""
    container = "m4a" if body[4:8] == b"ftyp" else find_container(body)
    if container is None:
        return None
    try:
        length_s = _READERS[container](body)
    except audio_lengths.UNKNOWN:
        return None
    return length_s if length_s > 0 else None
