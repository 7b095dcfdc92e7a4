"""Convert an agent's updates to a reply.

Agents send update types and fields that are newer than any SDK's models. Updates are therefore
matched by shape, and unknown shapes are ignored.
"""

import base64
import codecs
import mimetypes
import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from corral.core.shapes import as_list, as_object, read_text
from corral.core.text import join_paragraphs
from corral.core.wire import attachments
from corral.core.wire.attachments import Attachment, AttachmentError
from corral.core.wire.schedule_requests import SCHEDULE_KEY
from corral.core.wire.status_facts import Todo, shorten_item
from corral.runner.acp.output.passages import Passages, quote_remarks
from corral.runner.acp.tools.command_folders import CommandFolders
from corral.runner.acp.tools.tool_calls import FIRST_TITLE, find_description, list_paths
from corral.runner.projects.links import list_file_links, local_path, make_readable, replace_links
from corral.runner.projects.workspace import Workspace
from corral.runner.protocol.plan import OutputRules
from corral.runner.replies.choices import escape
from corral.runner.replies.markdown import MARKDOWN_MAX_BYTES, close_fence
from corral.runner.replies.quiet import QUIET_REPLY, is_quiet_word
from corral.runner.replies.redaction import WITHHELD, Secrets
from corral.runner.vendors.default import REPLACED_TEXT, Mark
from corral.runner.vendors.registry import has_mark

PROGRESS_MAX_BYTES = 4096
ACTIVITY_MAX_CHARS = 200
OPEN_TOOL_CALLS_MAX = 1024
EXPLANATION_MAX_BYTES = 3000
OVERFLOW_SHOWN_MAX_BYTES = 16 * 1024
TEXT_MAX_BYTES = 4 * 1024 * 1024  # fits an attachment; beyond it, the oldest text is dropped
LINKS_MAX = 256
NOTES_MAX = 8  # about files that were not sent
NOTICES_MAX = 5  # the newest are kept
CAUSE_MAX_CHARS = 300
CUT_OFF = "(The model's response was cut off here, and the agent tried again.)"
_TOOL_FIELDS = ("name", "title", "kind", "rawInput", "content", "locations")


def _summarise_plan(entries: list[dict[str, Any]]) -> Todo | None:
    """Count the entries, and name the one in progress, or else the next."""
    if not entries:
        return None
    left = [entry for entry in entries if entry.get("status") != "completed"]
    started = [entry for entry in left if entry.get("status") == "in_progress"]
    item = ""
    if left:
        current = started[0] if started else left[0]
        item = str(current.get("content") or "")
    return Todo(shorten_item(item), done=len(entries) - len(left), total=len(entries))


def _format_plan_entry(entry: dict[str, Any]) -> str:
    box = "☑" if entry.get("status") == "completed" else "☐"
    return f"- {box} {escape(str(entry.get('content')))}"


def _estimate_outbox_bytes(file: Attachment) -> int:
    """The body is in base64, and JSON's escapes take up to six bytes a character in the labels."""
    return len(file.body) * 4 // 3 + 6 * len(file.name + file.media_type) + 64


class Transcript:
    """The agent's output for one prompt, without its secrets. No amount of it ends the prompt.

    `roots` are the paths of its working directory, which links to files are shown without.
    """

    def __init__(
        self,
        rules: OutputRules,
        secrets: Secrets | None = None,
        workspace: Workspace | None = None,
        roots: Sequence[Path] = (),
    ) -> None:
        self.text = bytearray()
        self.files: list[Attachment] = []
        self.notices: list[str] = []  # the agent's warnings, as paragraphs that follow its answer
        self.has_answer = False  # the text is more than blanks and the runner's notes
        self.may_be_quiet = False  # its reader takes `QUIET_REPLY` for no reply
        self.todo: Todo | None = None
        self.compaction: dict[str, Any] = {}  # the newest such tool call, with its status
        self._paragraph_start = 0  # no code block is open here
        self._conclusion_start = 0  # of the text after the last tool call
        self._passages = Passages()
        self._has_notes = False
        self._carried: list[str] = []
        self.settings_reply = ""  # to the request's leading commands
        self._added: list[str] = []  # the runner's own paragraphs
        self.endnotes: list[str] = []  # those of them that a reply has after the agent's answer
        self._rules = rules
        self._secrets = secrets or Secrets({})
        self._workspace = workspace
        self._roots = roots
        self._folders = CommandFolders()
        self._file_links: set[str] = set()  # those that get a note if they lead nowhere
        self._explanation = ("", "")  # the latest, as it was shown and as it was written
        self._tool_calls: dict[str, dict[str, Any]] = {}
        self._new_paragraph = False
        self._message_id: object = None
        self._checklist = ""
        self._links: dict[str, bool] = {}  # whether each local path was attached
        self._pending_links: list[str] = []  # read at the end: the agent may still be writing
        self._posted_links: list[str] = []  # likewise; their text is no longer in the reply
        self._file_notes: list[str] = []
        self._explained_bytes = 0
        self._dropped_bytes = 0
        # A JavaScript agent may split a surrogate pair between two chunks.
        self._utf16 = codecs.getincrementaldecoder("utf-16-le")("replace")

    @property
    def too_large(self) -> bool:
        """Whether the reply shows only the end of the text."""
        return len(self.text) > self._rules.reply_max_bytes or self._dropped_bytes > 0

    @property
    def has_output(self) -> bool:
        """Whether the agent has given text or a file, also one that cannot be sent."""
        return bool(self.has_answer or self.files or self._pending_links or self._file_notes)

    @property
    def may_end_in_secret(self) -> bool:
        return self._secrets.safe_length(self.text) < len(self.text)

    @property
    def file_max_bytes(self) -> int:
        """The size of a single file, with a short name, that fits the reply."""
        base64_bytes = max(self._room_bytes - 256, 0)  # the rest is for its labels
        return base64_bytes * 3 // 4

    @property
    def _room_bytes(self) -> int:
        beside_text = attachments.WITH_TEXT_MAX_BYTES - self._rules.reply_max_bytes
        return min(self._rules.attachments_max_bytes, beside_text)

    def add_attachment(self, file: Attachment) -> None:
        """Add a file, or a note that says why it is not sent."""
        self._attach(file)

    def reload_secrets(self) -> None:
        self._secrets.reload()

    def add_private_texts(self, texts: Iterable[str], plain_words: Collection[str] = ()) -> None:
        """Redact these files' secrets from all further output of the conversation."""
        self._secrets.add_private_texts(texts, plain_words)

    def adopt_tool_calls(self, earlier: "Transcript") -> None:
        """Take over the open tool calls, because a permission request may only name one."""
        self._tool_calls = earlier._tool_calls | self._tool_calls

    def progress(self) -> tuple[bytes, bytes]:
        """Return the end of the text and plan so far, and what the newest running tool does."""
        newest = next(reversed(self._tool_calls.values()), {})
        title = find_description(newest) or str(newest.get("title", ""))
        title = self._secrets.redact_json(title)[:ACTIVITY_MAX_CHARS]
        text = join_paragraphs(self.read_end(PROGRESS_MAX_BYTES), self._checklist)
        end = text.encode(errors="replace")[-PROGRESS_MAX_BYTES:].decode(errors="ignore")
        return end.encode(), " ".join(title.split()).encode(errors="replace")

    def read_end(self, max_bytes: int, start: int = 0) -> str:
        """Return the end of unfinished text. A code block that is cut is opened again."""
        text = self._make_readable(self._read_written(max_bytes, start))
        return text[-max_bytes:].decode(errors="ignore")

    def read_notes(self) -> bytes:
        """Return the runner's paragraphs, and leave them in the text."""
        return self._secrets.redact("\n\n".join(self._added).encode(errors="replace"))

    def split_notes(self) -> tuple[bytes, bytes]:
        """Take out the runner's paragraphs. Return them, and the end of the agent's own text."""
        notes = []
        for added in self._added:
            paragraph = self._secrets.redact(added.encode(errors="replace")).decode()
            size = len(self.text)
            self.remove_paragraph(paragraph)
            if len(self.text) < size and added != CUT_OFF:  # that one is about its place
                notes.append(paragraph)
        self._added.clear()
        limit = self._rules.reply_max_bytes
        shown = self._make_readable("\n\n".join(notes))[: limit * 3 // 4]
        text = self.read_end(limit - len(shown)) if self.text.strip() else ""
        return shown.decode(errors="ignore").encode(), text.encode()

    def _make_readable(self, text: str) -> bytes:
        return self._secrets.redact(make_readable(text, self._roots).encode())

    def _read_written(self, max_bytes: int, start: int) -> str:
        end = self._secrets.safe_length(self.text)
        if end - start > max_bytes:
            text = self._cut_start(end, max_bytes)
        else:
            text = bytes(self.text[start:end])
        return self._secrets.redact(text)[-max_bytes:].decode(errors="ignore")

    def _cut_start(self, end: int, max_bytes: int) -> bytes:
        """Return an ellipsis and the text up to `end`, from a line's start if one is near."""
        start = end - max(max_bytes - len("…\n```\n"), 0)
        newline = self.text.find(b"\n", start, (start + end) // 2)
        if newline >= 0:
            start = newline + 1
        fences = self.text.count(b"\n```", 0, start + 2)  # includes a fence that the cut splits
        if self.text.startswith(b"```"):
            fences += 1
        is_in_code = fences % 2 == 1
        lead = "…\n```\n" if is_in_code else "…\n"
        return lead.encode() + self.text[start:end]

    def take_explanation(self) -> str:
        """Return what the agent has written since its last question."""
        written = self._read_written(EXPLANATION_MAX_BYTES, self._explained_bytes)
        shown = close_fence(self._make_readable(written).decode().strip())
        self._explanation = (shown, close_fence(written.strip()))
        self._explained_bytes = len(self.text[: self._secrets.safe_length(self.text)].rstrip())
        return shown

    def remove_posted(self, text: str) -> None:
        """Drop whole paragraphs that a question has shown. Their linked files are still sent.

        A shortened explanation matches nothing, so all of it stays.
        """
        shown, written = self._explanation
        if text == shown:
            text = written
        posted = text.strip().encode(errors="replace")
        start = self.text.rfind(posted, 0, self._explained_bytes)
        if not posted or start < 0:
            return
        before = self.text[:start]
        after = self.text[start + len(posted) :]
        starts_line = not before.strip() or before.endswith(b"\n")
        ends_line = not after.strip() or after.lstrip(b" ").startswith(b"\n")
        is_in_code = before.count(b"```") % 2 == 1 or before.count(b"~~~") % 2 == 1
        if is_in_code or not (starts_line and ends_line):
            return
        replace_links(text, self._keep_link)
        self._file_links.update(list_file_links(text))
        removed_bytes = len(self.text) - start - len(after.lstrip(b" ").lstrip(b"\n"))
        self._remove_range(start, removed_bytes)
        self._explained_bytes = max(self._explained_bytes - removed_bytes, len(before.rstrip()))
        if self._conclusion_start > start:
            self._conclusion_start = max(self._conclusion_start - removed_bytes, start)

    def _keep_link(self, path: str) -> bool:
        """Remember a posted link for the reply. False tells `replace_links` to leave its text."""
        if len(self._posted_links) < LINKS_MAX:
            self._posted_links.append(path)
        return False

    def build_reply(self) -> tuple[bytes, list[Attachment]]:
        """Return the text and the files, within their limits. Overflow becomes a file.

        The answer and the notes come before the agent's earlier remarks.
        """
        if self.is_quiet():
            return QUIET_REPLY.encode()[: self._rules.reply_max_bytes], []
        self._redact_from(0)
        whole = bytes(self.text)
        if self._dropped_bytes:
            whole = b"[Earlier text was left out.]\n" + whole
        overflow = Attachment("base64", whole, "reply.md", "text/markdown")
        is_attached = False
        if self.too_large:  # the reply's own text gets room before any linked file
            is_attached = self._attach(overflow, first=True)
        remarks = self._attach_linked_files(self._take_remarks())
        self._append_notices(has_remarks=bool(remarks))
        if not is_attached:
            text = bytes(self.text)
            if remarks:
                answer = close_fence(text.decode().rstrip())
                text = join_paragraphs(answer, quote_remarks(remarks)).encode()
            # Notes, quoting and replaced links may have changed the size.
            if len(text) <= self._rules.reply_max_bytes and not self._dropped_bytes:
                return text, self.files
            is_attached = self._attach(overflow, first=True)
        return self._shorten_reply(is_attached=is_attached), self.files

    def _shorten_reply(self, *, is_attached: bool) -> bytes:
        """Return the answer if it fits with the note about the rest, or else its end."""
        if is_attached:
            note = "(The reply is long. All of it is in reply.md.)"
        else:
            note = "(Earlier text was left out.)"
        limit = min(self._rules.reply_max_bytes, OVERFLOW_SHOWN_MAX_BYTES)
        if len(self.text) < limit:
            text = join_paragraphs(close_fence(self.text.decode().rstrip()), note).encode()
            if len(text) <= limit:
                return text
        ending = self.read_end(max(limit - len(note) - len("\n\n"), 1))
        text = f"{note}\n\n{ending}".encode()[:limit]
        return text.decode(errors="ignore").encode()  # drops a cut character

    def _take_remarks(self) -> str:
        """Take out what precedes the answer, from the agent's first words on."""
        span = self._passages.find_remarks(self.text)
        remarks = self.text[span]
        self._remove_range(span.start, len(remarks))
        return remarks.decode()

    def _attach_linked_files(self, remarks: str) -> str:
        """Attach the files that the agent has linked, and add a note on those that are not sent.

        Return the remarks, whose links are replaced like those of the text.
        """
        self._file_links.update(list_file_links(self.text.decode()), list_file_links(remarks))
        for path in (*self._pending_links, *self._posted_links):
            self._attach_link(path)
        self._replace_text(self._replace_links(self.text.decode()))
        self._passages = Passages()  # their offsets no longer hold
        remarks = self._replace_links(remarks).decode()
        for sentence in self._file_notes:
            self.note(sentence)
        return remarks

    def _replace_links(self, text: str) -> bytes:
        if self._workspace is not None:
            text = replace_links(text, self._attach_link)
        return self._make_readable(text)

    def _append_notices(self, *, has_remarks: bool) -> None:
        """Add the notices, unless they would make a blank or quiet reply look like an answer."""
        text = self.text.decode().strip()
        is_silent = not text or (self.may_be_quiet and is_quiet_word(text))
        if self.files or has_remarks or not is_silent:
            for notice in self.notices:
                self.add_paragraph(notice)
        if self.has_answer:
            for note in self.endnotes:
                self._move_to_end(note)

    def _move_to_end(self, paragraph: str) -> None:
        size = len(self.text)
        self.remove_paragraph(paragraph)
        if len(self.text) < size:
            self._new_paragraph = True
            self._add_text(paragraph)

    def build_explanation(self) -> tuple[str, list[Attachment]]:
        """Return the whole reply, in a size that leaves room for a question after it."""
        limit = min(self._rules.reply_max_bytes, MARKDOWN_MAX_BYTES)
        self._rules = replace(self._rules, reply_max_bytes=limit)
        self.may_be_quiet = False
        text, files = self.build_reply()
        return close_fence(text.decode().strip()), files

    def is_quiet(self) -> bool:
        """Whether the agent has only narrated its tool calls, and then found nothing to report."""
        has_more = self._has_notes or self.files or self._pending_links or self._file_notes
        if has_more or not (self.may_be_quiet and self._conclusion_start):
            return False
        return is_quiet_word(self.text[self._conclusion_start :].decode(errors="replace"))

    def update(self, update: dict[str, Any]) -> None:
        """Apply one `session/update`. Thoughts are never shown, and plans only as progress."""
        self._folders.observe(update)
        self._passages.observe(update)
        if abandoned := update.get(REPLACED_TEXT):
            self.remove_ending(str(abandoned))
            self._new_paragraph = True
        is_writing = self.has_answer and not self._new_paragraph
        if is_writing and "_meta" in update and has_mark(update, Mark.RETRY):
            self.add_remark(CUT_OFF)
        match update.get("sessionUpdate"):
            case "agent_message_chunk":
                if update.get("messageId") != self._message_id:
                    self._new_paragraph = True
                self._message_id = update.get("messageId")
                self._add_block(update.get("content"))
            case "tool_call":
                self._new_paragraph = True
                self._conclusion_start = len(self.text.rstrip())
                self._apply_tool_update(update)
            case "tool_call_update":
                self._apply_tool_update(update)
            case "notice":
                self._add_notice(update)
            case "plan":
                redacted = self._secrets.redact_json(as_list(update.get("entries")))
                entries = [as_object(entry) for entry in redacted]
                self.todo = _summarise_plan(entries)
                self._checklist = "\n".join(_format_plan_entry(entry) for entry in entries)

    def _add_notice(self, update: Mapping[str, Any]) -> None:
        text = str(update.get("title") or "")
        if description := update.get("description"):
            text = f"{text.rstrip('.:')}: {description}"
        label = "Notice" if update.get("severity") == "info" else "Warning"
        notice = f"({label} from the agent: {escape(self._secrets.redact_json(text))})"
        if text and notice not in self.notices:
            self.notices = [*self.notices, notice][-NOTICES_MAX:]

    def _apply_tool_update(self, update: dict[str, Any]) -> None:
        call = self.tool_call(update)
        status = update.get("status")
        if has_mark(call, Mark.COMPACTION):
            self.compaction = call | {"status": status}
        if self._workspace is not None and status == "completed":
            self._workspace.note_success(call.get("kind"), list_paths(call))
        if self._workspace is not None and status == "failed":
            self._workspace.note_failure(call.get("kind"), list_paths(call))
        # What a tool has only read is not for the room. A screenshot or a chart is.
        only_reads = call.get("kind") in ("read", "search", "fetch")
        if status == "completed" and not only_reads:
            self._add_tool_output(as_list(call.get("content")))

    def tool_call(self, update: Mapping[str, Any]) -> dict[str, Any]:
        """Merge an update into its tool call. A permission request may carry only the call's id."""
        key = str(update.get("toolCallId"))
        call = {name: update[name] for name in _TOOL_FIELDS if update.get(name)}
        earlier = self._tool_calls.pop(key, {})
        # Some models give every call the same id. A new call must not show an old one's arguments.
        if update.get("toolCallId") and update.get("sessionUpdate") != "tool_call":
            call = earlier | call
        elif update.get("sessionUpdate") == "tool_call" and "title" in call:
            call[FIRST_TITLE] = call["title"]
        if update.get("status") not in ("completed", "failed"):
            self._tool_calls[key] = call
        if len(self._tool_calls) > OPEN_TOOL_CALLS_MAX:
            oldest = next(iter(self._tool_calls))
            del self._tool_calls[oldest]
        return call

    def note(self, sentence: str) -> None:
        """Add a remark of the runner's as a paragraph of its own."""
        self.add_paragraph(f"({sentence})")

    def note_failed_compaction(self) -> None:
        """Add the agent's own report, which is in the call and not in its text."""
        reports = map(read_text, as_list(self.compaction.get("content")))
        words = " ".join(reports).split()
        cause = self._secrets.redact_json(" ".join(words))[:CAUSE_MAX_CHARS]
        self.add_paragraph("The agent could not compact the conversation.")
        self.add_paragraph(escape(cause))

    def add_remark(self, text: str) -> None:
        """Add a paragraph that does not by itself make a quiet reply worth posting."""
        had_notes = self._has_notes
        self.add_paragraph(text)
        self._has_notes = had_notes
        self._conclusion_start = len(self.text)

    def carry_notes(self, notes: list[str]) -> None:
        """Begin with a failed attempt's notes, and do not add the same ones again."""
        for note in notes:
            self.add_remark(note)
        self._carried = notes

    def add_paragraph(self, text: str) -> None:
        if text:
            self._has_notes = True
            if text in self._carried:
                return
            self._added.append(text.rstrip())
        self._new_paragraph = True
        self._add_text(text)
        self._new_paragraph = True

    def add_schedule_requests(self, requests: list[object]) -> None:
        if requests:
            data = {SCHEDULE_KEY: self._secrets.redact_json(requests)}
            self._add_file("The schedule request", None, data=data)

    def remove_ending(self, text: str) -> None:
        """Drop the agent's last words if they are this text, such as an error's message."""
        ending = self._secrets.redact(text.strip().encode(errors="replace"))
        kept_bytes = len(self.text.rstrip().removesuffix(ending).rstrip())
        self._remove_range(kept_bytes, len(self.text) - kept_bytes)
        self._conclusion_start = min(self._conclusion_start, len(self.text))
        self._explained_bytes = min(self._explained_bytes, len(self.text))

    def remove_paragraph(self, text: str) -> None:
        """Drop the last paragraph that is exactly this text."""
        paragraph = f"\n\n{text}\n\n".encode(errors="replace")
        padded = b"\n\n" + self.text + b"\n\n"  # so that the first and last paragraphs match too
        before, found, _ = padded.rpartition(paragraph)
        if text and found:
            size = min(len(paragraph) - 2, len(self.text))  # with the blank line on one side
            self._remove_range(min(len(before), len(self.text) - size), size)
            self._explained_bytes = min(self._explained_bytes, len(before))

    def _add_tool_output(self, content: list[Any]) -> None:
        for item in content:
            block = as_object(as_object(item).get("content"))
            is_link = block.get("type") == "resource_link" and local_path(str(block.get("uri")))
            if self._workspace is not None and (is_link or block.get("type") == "image"):
                self._add_block(block)

    def _add_block(self, block: object) -> None:
        match block:
            case {"type": "text", "text": str(text)}:
                self._add_agent_text(text)
            case {"type": "image" | "audio" as kind, "data": data, "mimeType": str(media_type)}:
                name = f"{kind}{mimetypes.guess_extension(media_type) or ''}"
                self._add_file(name, media_type, base64=data)
            case {"type": "resource", "resource": {"uri": str(uri), "blob": data, **rest}}:
                self._add_file(uri, rest.get("mimeType"), base64=data)
            case {"type": "resource", "resource": {"uri": str(uri), "text": str(text), **rest}}:
                data = base64.b64encode(text.encode(errors="replace")).decode()
                self._add_file(uri, rest.get("mimeType") or "text/plain", base64=data)
            case {"type": "resource_link", "uri": str(uri), "name": str(name), **rest}:
                path = local_path(uri)
                if self._workspace is None or path is None:
                    self._add_file(name, rest.get("mimeType"), url=uri)
                elif len(self._pending_links) < LINKS_MAX:
                    self._pending_links.append(path)

    def _replace_text(self, text: bytes | bytearray) -> None:
        self.text = bytearray(text)
        self._paragraph_start = 0

    def _remove_range(self, start: int, size: int) -> None:
        del self.text[start : start + size]
        self._paragraph_start = 0
        self._passages.remove_range(start, size)

    def _redact_from(self, start: int) -> None:
        written = bytes(self.text[start:])
        redacted = self._secrets.redact(written)
        if redacted != written:
            self.text[start:] = redacted
            unchanged = os.path.commonprefix([written, redacted])  # noqa: RUF071  no paths
            self._passages.merge_from(start + len(unchanged), len(self.text))

    def _end_paragraph(self) -> None:
        """Close an open code block too, so that what follows never reads as part of a command."""
        while self.text[-1:].isspace():
            self.text.pop()
        paragraph = self.text[self._paragraph_start :].decode(errors="replace")
        self.text += close_fence(paragraph).removeprefix(paragraph).encode() + b"\n\n"
        self._paragraph_start = len(self.text)

    def _settle_paragraph(self) -> None:
        if self._new_paragraph and self.text:
            self._end_paragraph()
        self._new_paragraph = False

    def _add_agent_text(self, text: str) -> None:
        if text and (self._new_paragraph or not self.text):
            self._settle_paragraph()
            self._passages.begin_paragraph(len(self.text))
        self._add_text(text)
        if text.strip():
            self.has_answer = True
            self._passages.extend(len(self.text))

    def _add_text(self, text: str) -> None:
        if not text:
            return
        self._settle_paragraph()
        start = max(len(self.text) - self._secrets.longest_bytes, 0)  # a secret may span chunks
        self.text += self._utf16.decode(text.encode("utf-16-le", "surrogatepass")).encode()
        self._redact_from(start)
        excess = len(self.text) - max(TEXT_MAX_BYTES, self._rules.reply_max_bytes)
        if excess > 0:
            self._drop_oldest(excess)

    def _drop_oldest(self, size: int) -> None:
        while self.text[size] & 0xC0 == 0x80:  # inside a UTF-8 character
            size += 1
        del self.text[:size]
        self._passages.remove_range(0, size)
        self._dropped_bytes += size
        self._paragraph_start = max(self._paragraph_start - size, 0)
        self._conclusion_start = max(self._conclusion_start - size, 0)
        self._explained_bytes = max(self._explained_bytes - size, 0)

    def _add_file(self, name: str, media_type: object, **body: object) -> None:
        name = self._secrets.redact_json(name).rpartition("/")[2][-attachments.LABEL_MAX_CHARS :]
        try:
            (file,) = attachments.from_json([{"name": name, "media_type": media_type, **body}])
        except AttachmentError as error:
            self._note_unsent(name, str(error))
        else:
            self._attach(file)

    def _attach_link(self, path: str) -> bool:
        """Attach a local file, or note why it is not sent."""
        if path not in self._links and len(self._links) < LINKS_MAX and self._workspace:
            self._links[path] = False
            try:
                found = self._workspace.locate(path, self._folders.paths)
                if file := self._workspace.read(found or path, self._rules.attachments_max_bytes):
                    self._links[path] = self._attach(file)
                elif path in self._pending_links or (path in self._file_links and not found):
                    self._note_unsent(path, "there is no such file")
            except AttachmentError as error:
                self._note_unsent(path, str(error))
        return self._links.get(path, False)

    def _attach(self, file: Attachment, *, first: bool = False) -> bool:
        """Add a file if it fits. `first` puts it in front, and leaves the note to the caller."""
        if self._secrets.is_in_file(file):
            self._note_unsent(file.name, WITHHELD)
            return False
        file = self._secrets.redact_attachment(file)
        if file in self.files:
            return True
        size = sum(_estimate_outbox_bytes(item) for item in (*self.files, file))
        fits = size <= self._room_bytes and len(self.files) < attachments.COUNT_MAX
        if fits:
            self.files.insert(0 if first else len(self.files), file)
        elif not first:
            self._note_unsent(file.name, "the reply's files would be too large or too many")
        return fits

    def _note_unsent(self, name: str, reason: str) -> None:
        if len(self._file_notes) < NOTES_MAX:
            label = escape(self._secrets.redact_json(name).rpartition("/")[2]) or "A file"
            self._file_notes.append(f"{label} was not sent: {reason}.")
