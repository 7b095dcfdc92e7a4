"""Convert a message to ACP content blocks."""

import base64
import contextlib
from collections.abc import Callable, Mapping
from pathlib import Path

from corral.core.chat import grammar
from corral.core.failures.texts import AUDIO_NOT_UNDERSTOOD
from corral.core.images import find_image_type
from corral.core.wire.attachments import Attachment
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.plan import VoicePlan
from corral.runner.storage.directories import write_attachments
from corral.runner.voice import audio, voice_texts

EMBEDDED_MAX_BYTES = 64 * 1024
IMAGE_MAX_BYTES = 3 * 1024 * 1024  # model APIs refuse 5 MB of base64

_DEFAULT_VOICE = VoicePlan()
_SENDER_NOTE = "Note from the chat client: this is a group chat. The next message is from {}."
_RETRY_NOTE = (
    "Note from the chat client: an earlier attempt at the next message did not finish. Part of "
    "the work may already be done, so check before you repeat a step."
)
_RESUMED = "An earlier attempt at this message was interrupted. Part of it may already be done."


def prompt_blocks(
    request: PrepareRequest,
    capabilities: Mapping[str, object],
    directory: Path,
    voice: VoicePlan = _DEFAULT_VOICE,
    text: bytes | None = None,
    store: Callable[[Attachment], Path] | None = None,
) -> list[dict[str, object]]:
    """Build the prompt, from `text` if given. Raises `OSError`.

    Files also go to `directory`, through `store` if given.
    """
    text = request.prompt if text is None else text
    blocks: list[dict[str, object]] = [
        {"type": "text", "text": part}
        for part in _surround_with_notes(request, text)
        if part.strip()
    ]
    for attachment in request.files:
        if attachment.kind == "url":
            # Not a resource link: agents open those, `file:` URLs included, without asking.
            blocks.append({"type": "text", "text": f"Attached link: {attachment.body.decode()}"})
        else:
            path = store(attachment) if store else write_attachments(directory, [attachment])[0]
            is_heard = voice.command is None and audio.is_audio(attachment)
            if is_heard and not _find_audio_problem(attachment, capabilities, voice):
                data = base64.b64encode(attachment.body).decode()
                media_type = audio.find_media_type(attachment)
                blocks.append({"type": "audio", "data": data, "mimeType": media_type})
            else:
                blocks.append(_file_block(attachment, path, capabilities))
    return blocks


def _surround_with_notes(request: PrepareRequest, text: bytes) -> list[str]:
    """Return the text between the notes for the model. No note may precede a slash command."""
    chat = request.origin
    parts = []
    if request.sender and chat.group and not is_slash_command(text):
        sender = " ".join(request.sender.decode(errors="replace").split())
        parts.append(_SENDER_NOTE.format(sender))
    if chat.retry and not is_slash_command(text):
        parts.append(_RETRY_NOTE)
    parts.append(text.decode(errors="replace"))
    if request.resumed:
        parts.append(_RESUMED)
    return parts


def explain_unheard_audio(
    request: PrepareRequest, capabilities: Mapping[str, object], voice: VoicePlan
) -> tuple[str, bool]:
    """Return what to tell the sender of audio that neither a transcriber nor the agent takes, and
    whether the message has anything else for the agent.
    """
    files = request.files if voice.command is None else []
    recordings = [file for file in files if audio.is_audio(file)]
    problems = [_find_audio_problem(file, capabilities, voice) for file in recordings]
    problem = next(filter(None, problems), "")
    if not problem:
        return "", True
    if all(problems) and voice_texts.is_only_audio(request.prompt, files):
        return f"{AUDIO_NOT_UNDERSTOOD} ({problem})", False
    return voice_texts.format_problem(problem), True


def _find_audio_problem(
    file: Attachment, capabilities: Mapping[str, object], voice: VoicePlan
) -> str:
    """Return why the agent cannot get this recording as audio, or nothing if it can."""
    if not capabilities.get("audio"):
        return voice_texts.NO_TRANSCRIBER
    return voice_texts.check_length(file, voice.audio_max_s)


def is_slash_command(prompt: bytes) -> bool:
    """Agents recognise their commands only at the very start of a prompt."""
    return grammar.is_slash_command(prompt.decode(errors="replace"))


def _file_block(
    attachment: Attachment, path: Path, capabilities: Mapping[str, object]
) -> dict[str, object]:
    """A part that the model refuses stays in the session, and then every later prompt fails."""
    body = attachment.body
    uri = path.as_uri()
    image_type = find_image_type(body)
    if image_type and capabilities.get("image") and len(body) <= IMAGE_MAX_BYTES:
        data = base64.b64encode(body).decode()
        return {"type": "image", "data": data, "mimeType": image_type}
    is_small_text = len(body) <= EMBEDDED_MAX_BYTES and b"\0" not in body
    if capabilities.get("embeddedContext") and is_small_text:
        with contextlib.suppress(UnicodeDecodeError):
            resource = {"uri": uri, "text": body.decode()}
            if attachment.media_type:
                resource["mimeType"] = attachment.media_type
            return {"type": "resource", "resource": resource}
    link = {"type": "resource_link", "uri": uri, "name": path.name, "size": len(body)}
    if attachment.media_type:
        # Given a `mimeType`, opencode uploads the file to the model, whatever its type.
        link["description"] = attachment.media_type
    return link
