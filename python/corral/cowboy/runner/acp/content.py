"""Convert a message to ACP content blocks, and the agent's updates to a reply.

Agents send update types and fields that are newer than any SDK's models. Updates are therefore
matched by shape, and unknown shapes are ignored.
"""

import base64
import codecs
import contextlib
import mimetypes
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from corral.cowboy import attachments
from corral.cowboy.attachments import Attachment, AttachmentError
from corral.cowboy.runner.directories import write_attachments
from corral.cowboy.runner.plan import OutputRules
from corral.cowboy.runner.protocol import PrepareRequest

EMBEDDED_MAX_BYTES = 64 * 1024
IMAGE_MAX_BYTES = 3 * 1024 * 1024  # model APIs refuse 5 MB of base64
PROGRESS_MAX_BYTES = 4096
ACTIVITY_MAX_CHARS = 200
OPEN_TOOL_CALLS_MAX = 64

_MODEL_IMAGES = re.compile(
    rb"(?P<png>\x89PNG\r\n)|(?P<jpeg>\xff\xd8\xff)|(?P<gif>GIF8[79]a)|(?P<webp>RIFF.{4}WEBP)",
    re.DOTALL,
)
_TOOL_FIELDS = ("name", "title", "kind", "rawInput", "content", "locations")
_RESUMED = "An earlier attempt at this message was interrupted. Part of it may already be done."


def prompt_blocks(
    request: PrepareRequest, capabilities: Mapping[str, object], directory: Path
) -> list[dict[str, object]]:
    """Build the prompt. Attached files are also written to `directory`. Raises `OSError`."""
    texts = [request.prompt.decode(errors="replace"), _RESUMED if request.resumed else ""]
    blocks: list[dict[str, object]] = [{"type": "text", "text": t} for t in texts if t.strip()]
    for attachment in attachments.decode(request.attachments):
        if attachment.kind == "url":
            # Not a resource link: agents open those, `file:` URLs included, without asking.
            blocks.append({"type": "text", "text": f"Attached link: {attachment.body.decode()}"})
        else:
            (path,) = write_attachments(directory, [attachment])
            blocks.append(_file_block(attachment, path, capabilities))
    return blocks


def _file_block(
    attachment: Attachment, path: Path, capabilities: Mapping[str, object]
) -> dict[str, object]:
    """A part that the model refuses stays in the session, and then every later prompt fails."""
    body, uri = attachment.body, path.as_uri()
    image = _MODEL_IMAGES.match(body)  # senders mislabel images
    if image and capabilities.get("image") and len(body) <= IMAGE_MAX_BYTES:
        data = base64.b64encode(body).decode()
        return {"type": "image", "data": data, "mimeType": f"image/{image.lastgroup}"}
    if capabilities.get("embeddedContext") and len(body) <= EMBEDDED_MAX_BYTES and 0 not in body:
        typed = {"mimeType": attachment.media_type} if attachment.media_type else {}
        with contextlib.suppress(UnicodeDecodeError):
            return {"type": "resource", "resource": {"uri": uri, "text": body.decode(), **typed}}
    # Given a `mimeType`, opencode uploads the file to the model, whatever its type.
    described = {"description": attachment.media_type} if attachment.media_type else {}
    return {"type": "resource_link", "uri": uri, "name": path.name, "size": len(body), **described}


class Transcript:
    """The agent's output for one prompt. It stops growing once it exceeds a limit."""

    def __init__(self, rules: OutputRules) -> None:
        self.text = bytearray()
        self.files: list[Attachment] = []
        self.has_answer = False  # the text is more than blanks and the runner's notes
        self._rules = rules
        self._tool_calls: dict[str, dict[str, Any]] = {}
        self._new_paragraph = False
        self._message_id: object = None
        # A JavaScript agent may split a surrogate pair between two chunks.
        self._utf16 = codecs.getincrementaldecoder("utf-16-le")("replace")

    @property
    def too_large(self) -> bool:
        return (
            len(self.text) > self._rules.reply_max_bytes
            or len(self.files) > attachments.COUNT_MAX
            or sum(len(file.body) for file in self.files) > self._rules.attachments_max_bytes
        )

    def progress(self) -> tuple[bytes, bytes]:
        """Return the end of the text so far, and the title of the newest running tool."""
        newest = next(reversed(self._tool_calls.values()), {})
        title = " ".join(str(newest.get("title", ""))[:ACTIVITY_MAX_CHARS].split())
        text = self.text[-PROGRESS_MAX_BYTES:].decode(errors="ignore")
        return text.encode(), title.encode(errors="replace")

    def update(self, update: dict[str, Any]) -> None:
        """Apply one `session/update`. Thoughts and plans are not part of the reply."""
        match update.get("sessionUpdate"):
            case "agent_message_chunk" if not self.too_large:
                self._new_paragraph |= update.get("messageId") != self._message_id
                self._message_id = update.get("messageId")
                self._add_block(update.get("content"))
            case "tool_call" | "tool_call_update" as kind:
                self._new_paragraph |= kind == "tool_call"
                self.tool_call(update)

    def tool_call(self, update: Mapping[str, Any]) -> dict[str, Any]:
        """Merge an update into its tool call. A permission request may carry only the call's id."""
        key = str(update.get("toolCallId"))
        call = {name: update[name] for name in _TOOL_FIELDS if update.get(name)}
        earlier = self._tool_calls.pop(key, {})
        # Some models give every call the same id. A new call must not show an old one's arguments.
        if update.get("toolCallId") and update.get("sessionUpdate") != "tool_call":
            call = earlier | call
        if update.get("status") not in ("completed", "failed"):
            self._tool_calls[key] = call
        if len(self._tool_calls) > OPEN_TOOL_CALLS_MAX:
            del self._tool_calls[next(iter(self._tool_calls))]
        return call

    def note(self, sentence: str) -> None:
        """Add a remark of the runner's as a paragraph of its own."""
        self._new_paragraph = True
        self._add_text(f"({sentence})")
        self._new_paragraph = True

    def _add_block(self, block: object) -> None:
        match block:
            case {"type": "text", "text": str(text)}:
                self.has_answer |= bool(text.strip())
                self._add_text(text)
            case {"type": "image" | "audio" as kind, "data": data, "mimeType": str(media_type)}:
                name = f"{kind}{mimetypes.guess_extension(media_type) or ''}"
                self._add_file(name, media_type, base64=data)
            case {"type": "resource", "resource": {"uri": str(uri), "blob": data, **rest}}:
                self._add_file(uri, rest.get("mimeType"), base64=data)
            case {"type": "resource", "resource": {"uri": str(uri), "text": str(text), **rest}}:
                data = base64.b64encode(text.encode(errors="replace")).decode()
                self._add_file(uri, rest.get("mimeType") or "text/plain", base64=data)
            case {"type": "resource_link", "uri": uri, "name": str(name), **rest}:
                self._add_file(name, rest.get("mimeType"), url=uri)

    def _add_text(self, text: str) -> None:
        if not text or self.too_large:
            return
        if self._new_paragraph and self.text:
            self.text = self.text.rstrip() + b"\n\n"
        self._new_paragraph = False
        self.text += self._utf16.decode(text.encode("utf-16-le", "surrogatepass")).encode()

    def _add_file(self, name: str, media_type: object, **body: object) -> None:
        name = name.rpartition("/")[2][-attachments.LABEL_MAX_CHARS :]
        try:
            self.files += attachments.from_json([{"name": name, "media_type": media_type, **body}])
        except AttachmentError as error:
            self.note(f"A file from the agent was left out; {error}.")
