"""Word a message's audio for the agent, and what was heard for its sender. No I/O."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from corral.core.text import without_control
from corral.core.wire import attachments
from corral.core.wire.attachments import Attachment
from corral.runner.voice import audio

SHOWN_MAX_CHARS: Final = 1500  # of all transcripts: a question must fit one chat message with them
NO_TRANSCRIBER: Final = "no transcriber is set up for this agent"
NO_SPEECH: Final = "no speech was heard"

_BIDI_CONTROLS: Final = re.compile("[\u202a-\u202e\u2066-\u2069]")
_MARKUP: Final = re.compile(r"[\\`*_~\[\]<>$&|@]")
_DEFAULT_CAPTION: Final = re.compile(r"voice message(\.\w+)?", re.IGNORECASE)  # set by clients


@dataclass(frozen=True, slots=True)
class Hearing:
    """What became of one audio file: either its transcript, or the reason why it has none."""

    file: Attachment
    transcript: str = ""
    problem: str = ""
    is_fault: bool = False  # the problem is the transcriber's


def clean_transcript(output: bytes) -> str:
    """Return one line of printable text, so that no part of it can begin a line."""
    return without_control(" ".join(_BIDI_CONTROLS.sub("", output.decode()).split()))


def check_length(file: Attachment, max_s: int) -> str:
    """Return the problem of audio that is too long, or nothing.

    If a file's length is unknown, its size may still show that it is too long.
    """
    duration_s = audio.read_duration_s(file.body)
    qualifier = ""
    if duration_s is None:
        duration_s = audio.estimate_duration_min_s(file.body)
        qualifier = "at least "
    if duration_s < max_s + 1:
        return ""
    length = f"{qualifier}{duration_s:.0f} s"
    return f"it is {length} long, and audio_max_s is {max_s} s; send a shorter one"


def is_only_audio(prompt: bytes, files: Sequence[Attachment]) -> bool:
    """Whether the message has neither words nor other files. A client sends the name as text."""
    paragraphs = prompt.decode(errors="replace").split("\n\n")
    if not all(audio.is_audio(file) for file in files):
        return False
    for paragraph in paragraphs:
        if paragraph.strip() and not any(_is_name(paragraph, file) for file in files):
            return False
    return True


def has_voice_note(prompt: bytes, field: bytes | None) -> bool:
    """Whether a chat message has audio without a caption, or in the format of voice notes."""
    files = [file for file in attachments.decode(field) if audio.is_audio(file)]
    paragraphs = prompt.decode(errors="replace").split("\n\n")
    for file in files:
        if audio.find_container(file.body) == "ogg":
            return True
        if any(_is_name(paragraph, file) for paragraph in paragraphs):
            return True
    return False


def build_prompt(prompt: bytes, hearings: Sequence[Hearing]) -> bytes:
    """Put each transcript in place of its file's name, or else at the end.

    A label precedes it, because agents look for commands at the start of a prompt.
    """
    paragraphs = prompt.decode(errors="surrogateescape").split("\n\n") if prompt.strip() else []
    for hearing in hearings:
        text = f"[Audio, automatically transcribed] {hearing.transcript}"
        if hearing.problem:
            text = f"[An audio file is attached. It was not transcribed: {hearing.problem}.]"
        for index, paragraph in enumerate(paragraphs):
            if _is_name(paragraph, hearing.file):
                paragraphs[index] = text
                break
        else:
            paragraphs.append(text)
    return "\n\n".join(paragraphs).encode(errors="surrogateescape")


def format_heard(hearings: Sequence[Hearing]) -> bytes:
    """Return the paragraphs that begin the reply."""
    max_chars = SHOWN_MAX_CHARS // len(hearings)
    paragraphs = []
    for hearing in hearings:
        if hearing.problem:
            paragraphs.append(format_problem(hearing.problem))
        else:
            paragraphs.append(_quote(hearing.transcript, max_chars))
    return "\n\n".join(paragraphs).encode()


def format_problem(problem: str) -> str:
    return f"The audio was not understood ({problem}). The agent got only the file."


def _quote(transcript: str, max_chars: int) -> str:
    """Not a block quote, which clients remove from the start of a reply."""
    text = transcript if len(transcript) <= max_chars else f"{transcript[:max_chars]}…"
    if not _MARKUP.search(text):
        return f"Heard: “{text}”"
    text = re.sub("`{3,}", "``", text)
    longest_run = max((len(run) for run in re.findall("`+", text)), default=0)
    fence = "`" * (longest_run + 1)
    return f"Heard: {fence} {text} {fence}"


def _is_name(paragraph: str, file: Attachment) -> bool:
    text = paragraph.strip()
    return bool(text) and (text == file.name.strip() or bool(_DEFAULT_CAPTION.fullmatch(text)))
