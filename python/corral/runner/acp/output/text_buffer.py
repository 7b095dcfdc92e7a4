"""The text of one reply while it is written: its paragraphs, its size limit, and no secrets."""

import codecs
import operator
from itertools import takewhile

from corral.runner.acp.output.passages import Passages
from corral.runner.replies.markdown import close_fence
from corral.runner.replies.redaction import Secrets

TEXT_MAX_BYTES = 4 * 1024 * 1024  # fits an attachment; beyond it, the oldest text is dropped


class TextBuffer:
    """A transcript's UTF-8 text, with the offsets that must follow each change of it."""

    def __init__(self, secrets: Secrets, reply_max_bytes: int) -> None:
        self.text = bytearray()
        self.passages = Passages()
        self.starts_paragraph = False  # the next text does
        self.conclusion_start = 0  # of the text after the last tool call
        self.explained_bytes = 0  # a question has shown them
        self.dropped_bytes = 0
        self._paragraph_start = 0  # no code block is open here
        self._secrets = secrets
        self._reply_max_bytes = reply_max_bytes
        # A JavaScript agent may split a surrogate pair between two chunks.
        self._utf16 = codecs.getincrementaldecoder("utf-16-le")("replace")

    def add_agent_text(self, text: str) -> None:
        if text and (self.starts_paragraph or not self.text):
            self._settle_paragraph()
            self.passages.begin_paragraph(len(self.text))
        self.add_text(text)
        if text.strip():
            self.passages.extend(len(self.text))

    def add_text(self, text: str) -> None:
        if not text:
            return
        self._settle_paragraph()
        start = max(len(self.text) - self._secrets.longest_bytes, 0)  # a secret may span chunks
        self.text += self._utf16.decode(text.encode("utf-16-le", "surrogatepass")).encode()
        self.redact_from(start)
        excess = len(self.text) - max(TEXT_MAX_BYTES, self._reply_max_bytes)
        if excess > 0:
            self._drop_oldest(excess)

    def read_written(self, max_bytes: int, start: int) -> str:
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

    def take_remarks(self) -> str:
        """Take out what precedes the answer, from the agent's first words on."""
        span = self.passages.find_remarks(self.text)
        remarks = self.text[span]
        self.remove_range(span.start, len(remarks))
        return remarks.decode()

    def move_to_end(self, paragraph: str) -> None:
        size = len(self.text)
        self.remove_paragraph(paragraph)
        if len(self.text) < size:
            self.starts_paragraph = True
            self.add_text(paragraph)

    def replace_text(self, text: bytes | bytearray) -> None:
        self.text = bytearray(text)
        self.passages = Passages()  # their offsets no longer hold
        self._paragraph_start = 0

    def remove_range(self, start: int, size: int) -> None:
        del self.text[start : start + size]
        self._paragraph_start = 0
        self.passages.remove_range(start, size)

    def redact_from(self, start: int) -> None:
        written = bytes(self.text[start:])
        redacted = self._secrets.redact(written)
        if redacted != written:
            self.text[start:] = redacted
            unchanged = sum(takewhile(bool, map(operator.eq, written, redacted, strict=False)))
            self.passages.merge_from(start + unchanged, len(self.text))

    def _end_paragraph(self) -> None:
        """Close an open code block too, so that what follows never reads as part of a command."""
        while self.text[-1:].isspace():
            self.text.pop()
        paragraph = self.text[self._paragraph_start :].decode(errors="replace")
        self.text += close_fence(paragraph).removeprefix(paragraph).encode() + b"\n\n"
        self._paragraph_start = len(self.text)

    def _settle_paragraph(self) -> None:
        if self.starts_paragraph and self.text:
            self._end_paragraph()
        self.starts_paragraph = False

    def _drop_oldest(self, size: int) -> None:
        while self.text[size] & 0xC0 == 0x80:  # inside a UTF-8 character
            size += 1
        del self.text[:size]
        self.passages.remove_range(0, size)
        self.dropped_bytes += size
        self._paragraph_start = max(self._paragraph_start - size, 0)
        self.conclusion_start = max(self.conclusion_start - size, 0)
        self.explained_bytes = max(self.explained_bytes - size, 0)

    def remove_paragraph(self, text: str) -> None:
        paragraph = f"\n\n{text}\n\n".encode(errors="replace")
        padded = b"\n\n" + self.text + b"\n\n"  # so that the first and last paragraphs match too
        before, found, _ = padded.rpartition(paragraph)
        if text and found:
            size = min(len(paragraph) - 2, len(self.text))  # with the blank line on one side
            self.remove_range(min(len(before), len(self.text) - size), size)
            self.explained_bytes = min(self.explained_bytes, len(before))

    def remove_ending(self, text: str) -> None:
        ending = self._secrets.redact(text.strip().encode(errors="replace"))
        kept_bytes = len(self.text.rstrip().removesuffix(ending).rstrip())
        self.remove_range(kept_bytes, len(self.text) - kept_bytes)
        self.conclusion_start = min(self.conclusion_start, len(self.text))
        self.explained_bytes = min(self.explained_bytes, len(self.text))
