"""Convert an agent's updates to a reply.

Agents send update types and fields that are newer than any SDK's models. Updates are therefore
matched by shape, and unknown shapes are ignored.
"""

import base64
import mimetypes
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from corral.core.shapes import as_list, as_object, read_text
from corral.core.text import join_paragraphs
from corral.core.wire.attachments import Attachment
from corral.core.wire.schedule_requests import SCHEDULE_KEY
from corral.core.wire.status_facts import Todo, shorten_item
from corral.runner.acp.output.passages import quote_remarks
from corral.runner.acp.output.reply_files import ReplyFiles
from corral.runner.acp.output.text_buffer import TextBuffer
from corral.runner.acp.tools.tool_calls import FIRST_TITLE, find_description, list_paths
from corral.runner.projects.attachments.links import (
    list_file_links,
    local_path,
    make_readable,
    replace_links,
)
from corral.runner.projects.attachments.workspace import Workspace
from corral.runner.protocol.plan import OutputRules
from corral.runner.replies.choices import escape
from corral.runner.replies.markdown import MARKDOWN_MAX_BYTES, close_fence
from corral.runner.replies.quiet import QUIET_REPLY, is_quiet_word
from corral.runner.replies.redaction import Secrets
from corral.runner.vendors.default import REPLACED_TEXT, Mark
from corral.runner.vendors.registry import has_mark

PROGRESS_MAX_BYTES = 4096
ACTIVITY_MAX_CHARS = 200
OPEN_TOOL_CALLS_MAX = 1024
EXPLANATION_MAX_BYTES = 3000
OVERFLOW_SHOWN_MAX_BYTES = 16 * 1024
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


def _format_notice(update: Mapping[str, Any], secrets: Secrets) -> str:
    text = str(update.get("title") or "")
    if description := update.get("description"):
        text = f"{text.rstrip('.:')}: {description}"
    if not text:
        return ""
    label = "Notice" if update.get("severity") == "info" else "Warning"
    return f"({label} from the agent: {escape(secrets.redact_json(text))})"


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
        self._rules = rules
        self._secrets = secrets or Secrets({})
        self._workspace = workspace
        self._roots = roots
        self._body = TextBuffer(self._secrets, rules.reply_max_bytes)
        self.attachments = ReplyFiles(rules, self._secrets, workspace)
        self.files = self.attachments.files
        self.notices: list[str] = []  # the agent's warnings, as paragraphs that follow its answer
        self.mark_shown: Callable[[str], bool] = lambda _: True  # see `shown_warnings`
        self.has_answer = False  # the text is more than blanks and the runner's notes
        self.may_be_quiet = False  # its reader takes `QUIET_REPLY` for no reply
        self.todo: Todo | None = None
        self.compaction: dict[str, Any] = {}  # the newest such tool call, with its status
        self.settings_reply = ""  # to the request's leading commands
        self._has_notes = False
        self._has_quote = False
        self._warnings: set[str] = set()  # those notices that are neither news nor errors
        self._carried: list[str] = []
        self._added: list[str] = []  # the runner's own paragraphs
        self._endnotes: list[str] = []  # those of them that a reply has after the agent's answer
        self._explanation = ("", "")  # the latest, as it was shown and as it was written
        self._tool_calls: dict[str, dict[str, Any]] = {}
        self._message_id: object = None
        self._checklist = ""

    @property
    def text(self) -> bytearray:
        return self._body.text

    @property
    def too_large(self) -> bool:
        """Whether the reply shows only the end of the text."""
        return len(self.text) > self._rules.reply_max_bytes or self._body.dropped_bytes > 0

    @property
    def has_output(self) -> bool:
        """Whether the agent has given text or a file, also one that cannot be sent."""
        return self.has_answer or self.attachments.has_any

    @property
    def has_agents_words(self) -> bool:
        """Whether anything in it may be the agent's. A carried note may quote an earlier reply."""
        return bool(self.has_output or self.notices or self._has_quote or self._carried)

    @property
    def may_end_in_secret(self) -> bool:
        return self._secrets.safe_length(self.text) < len(self.text)

    def reload_secrets(self) -> None:
        self._secrets.reload()

    def add_private_texts(self, texts: Iterable[str], plain_words: Collection[str] = ()) -> None:
        """Redact these files' secrets from all further output of the conversation."""
        self._secrets.add_private_texts(texts, plain_words)

    def adopt_tool_calls(self, earlier: Transcript) -> None:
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

    def read_end(self, max_bytes: int) -> str:
        """Return the end of unfinished text. A code block that is cut is opened again."""
        text = self._make_readable(self._body.read_written(max_bytes, start=0))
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

    def take_explanation(self) -> str:
        """Return what the agent has written since its last question."""
        written = self._body.read_written(EXPLANATION_MAX_BYTES, self._body.explained_bytes)
        shown = close_fence(self._make_readable(written).decode().strip())
        self._explanation = (shown, close_fence(written.strip()))
        self._body.explained_bytes = len(self.text[: self._secrets.safe_length(self.text)].rstrip())
        return shown

    def remove_posted(self, text: str) -> None:
        """Drop whole paragraphs that a question has shown. Their linked files are still sent.

        A shortened explanation matches nothing, so all of it stays.
        """
        shown, written = self._explanation
        if text == shown:
            text = written
        posted = text.strip().encode(errors="replace")
        start = self.text.rfind(posted, 0, self._body.explained_bytes)
        if not posted or start < 0:
            return
        before = self.text[:start]
        after = self.text[start + len(posted) :]
        starts_line = not before.strip() or before.endswith(b"\n")
        ends_line = not after.strip() or after.lstrip(b" ").startswith(b"\n")
        is_in_code = before.count(b"```") % 2 == 1 or before.count(b"~~~") % 2 == 1
        if is_in_code or not (starts_line and ends_line):
            return
        replace_links(text, self.attachments.keep_link)
        self.attachments.file_links.update(list_file_links(text))
        removed_bytes = len(self.text) - start - len(after.lstrip(b" ").lstrip(b"\n"))
        self._body.remove_range(start, removed_bytes)
        self._body.explained_bytes = max(
            self._body.explained_bytes - removed_bytes, len(before.rstrip())
        )
        if self._body.conclusion_start > start:
            self._body.conclusion_start = max(self._body.conclusion_start - removed_bytes, start)

    def build_reply(self) -> tuple[bytes, list[Attachment]]:
        """Return the text and the files, within their limits. Overflow becomes a file.

        The answer and the notes come before the agent's earlier remarks.
        """
        if self.is_quiet():
            return QUIET_REPLY.encode()[: self._rules.reply_max_bytes], []
        self._body.redact_from(0)
        whole = bytes(self.text)
        if self._body.dropped_bytes:
            whole = b"[Earlier text was left out.]\n" + whole
        overflow = Attachment("base64", whole, "reply.md", "text/markdown")
        is_attached = False
        if self.too_large:  # the reply's own text gets room before any linked file
            is_attached = self.attachments.attach(overflow, first=True)
        remarks = self._attach_linked_files(self._body.take_remarks())
        self._append_notices(has_remarks=bool(remarks))
        if not is_attached:
            text = bytes(self.text)
            if remarks:
                answer = close_fence(text.decode().rstrip())
                text = join_paragraphs(answer, quote_remarks(remarks)).encode()
            # Notes, quoting and replaced links may have changed the size.
            if len(text) <= self._rules.reply_max_bytes and not self._body.dropped_bytes:
                return text, self.files
            is_attached = self.attachments.attach(overflow, first=True)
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

    def _attach_linked_files(self, remarks: str) -> str:
        """Attach the files that the agent has linked, and add a note on those that are not sent.

        Return the remarks, whose links are replaced like those of the text.
        """
        self.attachments.file_links.update(
            list_file_links(self.text.decode()), list_file_links(remarks)
        )
        self.attachments.attach_deferred()
        text = self.text.decode()
        if self._workspace is not None:
            text = replace_links(text, self.attachments.attach_link)
            remarks = replace_links(remarks, self.attachments.attach_link)
        self._body.replace_text(self._make_readable(text))
        remarks = self._make_readable(remarks).decode()
        for sentence in self.attachments.notes:
            self.note(sentence)
        return remarks

    def _append_notices(self, *, has_remarks: bool) -> None:
        """Add the notices, unless they would make a blank or quiet reply look like an answer."""
        text = self.text.decode().strip()
        is_silent = not text or (self.may_be_quiet and is_quiet_word(text))
        if self.files or has_remarks or not is_silent:
            for notice in self.notices:
                is_repeat = notice in self._warnings and not self.mark_shown(notice)
                if not (is_repeat and self.has_answer):  # it may explain why there is none
                    self.add_paragraph(notice)
        if self.has_answer:
            for note in self._endnotes:
                self._body.move_to_end(note)

    def build_explanation(self) -> tuple[str, list[Attachment]]:
        """Return the whole reply, in a size that leaves room for a question after it."""
        limit = min(self._rules.reply_max_bytes, MARKDOWN_MAX_BYTES)
        self._rules = replace(self._rules, reply_max_bytes=limit)
        self.may_be_quiet = False
        text, files = self.build_reply()
        return close_fence(text.decode().strip()), files

    def is_quiet(self) -> bool:
        """Whether the agent has only narrated its tool calls, and then found nothing to report."""
        has_more = self._has_notes or self.attachments.has_any
        if has_more or not (self.may_be_quiet and self._body.conclusion_start):
            return False
        return is_quiet_word(self.text[self._body.conclusion_start :].decode(errors="replace"))

    def update(self, update: dict[str, Any]) -> None:
        """Apply one `session/update`. Thoughts are never shown, and plans only as progress."""
        self.attachments.folders.observe(update)
        self._body.passages.observe(update)
        if abandoned := update.get(REPLACED_TEXT):
            self.remove_ending(str(abandoned))
            self._body.starts_paragraph = True
        is_writing = self.has_answer and not self._body.starts_paragraph
        if is_writing and "_meta" in update and has_mark(update, Mark.RETRY):
            self.add_remark(CUT_OFF)
        match update.get("sessionUpdate"):
            case "agent_message_chunk":
                if update.get("messageId") != self._message_id:
                    self._body.starts_paragraph = True
                self._message_id = update.get("messageId")
                self._add_block(update.get("content"))
            case "tool_call":
                self._body.starts_paragraph = True
                self._body.conclusion_start = len(self.text.rstrip())
                self._apply_tool_update(update)
            case "tool_call_update":
                self._apply_tool_update(update)
            case "notice":
                notice = _format_notice(update, self._secrets)
                if notice and notice not in self.notices:
                    self.notices = [*self.notices, notice][-NOTICES_MAX:]
                if update.get("severity") == "warning":
                    self._warnings = {*self._warnings, notice}.intersection(self.notices)
            case "plan":
                redacted = self._secrets.redact_json(as_list(update.get("entries")))
                entries = [as_object(entry) for entry in redacted]
                self.todo = _summarise_plan(entries)
                self._checklist = "\n".join(_format_plan_entry(entry) for entry in entries)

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

    def add_endnote(self, sentence: str, *, is_news: bool = True) -> None:
        """Like `note`, but it follows the agent's answer. Only news gets a quiet reply posted."""
        paragraph = f"({sentence})"
        if is_news:
            self.add_paragraph(paragraph)
        else:
            self.add_remark(paragraph)
        self._endnotes.append(paragraph)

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
        self._body.conclusion_start = len(self.text)

    def add_quote(self, text: str) -> None:
        """Add what the agent has written for another prompt. It is no answer to this one."""
        self._has_quote = True
        self.add_paragraph(text)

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
        self._body.starts_paragraph = True
        self._body.add_text(text)
        self._body.starts_paragraph = True

    def add_schedule_requests(self, requests: list[object]) -> None:
        if requests:
            data = {SCHEDULE_KEY: self._secrets.redact_json(requests)}
            self.attachments.add_file("The schedule request", None, data=data)

    def remove_ending(self, text: str) -> None:
        """Drop the agent's last words if they are this text, such as an error's message."""
        self._body.remove_ending(text)

    def remove_paragraph(self, text: str) -> None:
        """Drop the last paragraph that is exactly this text."""
        self._body.remove_paragraph(text)

    def _add_tool_output(self, content: list[Any]) -> None:
        for item in content:
            block = as_object(as_object(item).get("content"))
            is_link = block.get("type") == "resource_link" and local_path(str(block.get("uri")))
            if self._workspace is not None and (is_link or block.get("type") == "image"):
                self._add_block(block)

    def _add_block(self, block: object) -> None:
        match block:
            case {"type": "text", "text": str(text)}:
                self._body.add_agent_text(text)
                if text.strip():
                    self.has_answer = True
            case {"type": "image" | "audio" as kind, "data": data, "mimeType": str(media_type)}:
                name = f"{kind}{mimetypes.guess_extension(media_type) or ''}"
                self.attachments.add_file(name, media_type, base64=data)
            case {"type": "resource", "resource": {"uri": str(uri), "blob": data, **rest}}:
                self.attachments.add_file(uri, rest.get("mimeType"), base64=data)
            case {"type": "resource", "resource": {"uri": str(uri), "text": str(text), **rest}}:
                data = base64.b64encode(text.encode(errors="replace")).decode()
                self.attachments.add_file(uri, rest.get("mimeType") or "text/plain", base64=data)
            case {"type": "resource_link", "uri": str(uri), "name": str(name), **rest}:
                path = local_path(uri)
                if self._workspace is None or path is None:
                    self.attachments.add_file(name, rest.get("mimeType"), url=uri)
                else:
                    self.attachments.defer_link(path)
