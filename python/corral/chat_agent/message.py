"""The sender's text and files, as the chat agent gives them to its model."""

import base64
import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from corral.chat_agent.charsets import decode_text
from corral.core.images import find_image_type
from corral.core.text import sanitise_file_name

TEXT_FILE_MAX_BYTES = 256 * 1024
PICTURE_MAX_BYTES = 8 * 1024 * 1024

# Every guess is reported: in short files, the confidence does not tell right from wrong.
_GUESS_NOTE_FOR_SENDER = (
    "(`{}` is not UTF-8, so I guessed its encoding: {}. "
    "If letters are wrong, save it as UTF-8 and send it again.)"
)
_GUESS_NOTE_FOR_MODEL = (
    "[{} is not UTF-8. Its encoding is a guess ({}), so non-ASCII letters and symbols may be "
    "wrongly decoded. Say so if your answer depends on them.]"
)

Content = str | list[dict[str, Any]]


@dataclass
class Message:
    """The sender's text and files. Each file is in one of the dictionaries, by its name."""

    prompt: str
    sender: str = ""  # only in a group
    texts: dict[str, str] = field(default_factory=dict)
    pictures: dict[str, str] = field(default_factory=dict)  # data URLs
    unread: dict[str, str] = field(default_factory=dict)  # the reasons
    may_be_unseen: bool = False  # the server may have dropped the pictures
    guessed: dict[str, str] = field(default_factory=dict)  # the texts' encodings, if guessed

    def add_file(self, path: Path) -> None:
        with path.open("rb") as file:
            data = file.read(PICTURE_MAX_BYTES + 1)
        image_type = find_image_type(data)
        if image_type and len(data) > PICTURE_MAX_BYTES:
            self.unread[path.name] = f"it is larger than {PICTURE_MAX_BYTES // 1024**2} MiB"
        elif image_type:
            encoded = base64.b64encode(data).decode()
            self.pictures[path.name] = f"data:{image_type};base64,{encoded}"
        elif (decoded := decode_text(data)) is None:
            self.unread[path.name] = "I understand only text files, and PNG, JPEG, GIF and WebP"
        elif len(data) > TEXT_FILE_MAX_BYTES:
            self.unread[path.name] = f"it is larger than {TEXT_FILE_MAX_BYTES // 1024} KiB"
        else:
            self.texts[path.name] = decoded.text
            if decoded.guess:
                self.guessed[path.name] = decoded.guess

    def drop_pictures(self, reason: str) -> None:
        self.unread |= dict.fromkeys(self.pictures, reason)
        self.pictures = {}

    @property
    def is_unreadable(self) -> bool:
        """Whether nothing is left for the model. A file without a caption has its name as text."""
        if self.texts or self.pictures or not self.unread:
            return False
        names = {"", *self.unread, *(Path(name).stem for name in self.unread)}
        return sanitise_file_name(self.prompt.strip()).lstrip(".-") in names

    def format_text(self, about_pictures: str) -> str:
        parts = [f"Message from {self.sender}:\n{self.prompt}" if self.sender else self.prompt]
        for name, text in self.texts.items():
            parts.append(f"[Attached file {name}]\n{text}\n[End of {name}]")
        for name, encoding in self.guessed.items():
            parts.append(_GUESS_NOTE_FOR_MODEL.format(name, encoding))
        parts += [f"[Attached picture {name}. {about_pictures}]" for name in self.pictures]
        parts += [f"[You cannot see the attached {name}. Do not guess.]" for name in self.unread]
        return "\n\n".join(part for part in parts if part)

    def format_content(self) -> Content:
        text = self.format_text("If you cannot see it, say so.")  # a server may drop it silently
        parts = [{"type": "image_url", "image_url": {"url": url}} for url in self.pictures.values()]
        return [{"type": "text", "text": text}, *parts] if parts else text

    def list_notes(self) -> list[str]:
        notes = [f"(I cannot read `{name}`: {reason}.)" for name, reason in self.unread.items()]
        for name, encoding in self.guessed.items():
            notes.append(_GUESS_NOTE_FOR_SENDER.format(name, encoding))
        return notes


def read_message(prompt: str) -> Message:
    sender = os.environ.get("CORRAL_SENDER", "") if os.environ.get("CORRAL_GROUP") else ""
    message = Message(prompt, sender)
    directory = os.environ.get("CORRAL_ATTACHMENTS_DIR")
    if not directory:
        return message
    transcribed = os.environ.get("CORRAL_AUDIO_FILES", "").split()  # the prompt has their words
    for path in sorted(Path(directory).iterdir()):
        if path.name in transcribed:
            continue
        try:
            message.add_file(path)
        except OSError:
            message.unread[path.name] = "it could not be opened"
    return message
