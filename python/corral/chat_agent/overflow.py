"""Fit the chat agent's answer into a reply."""

import os
import re
from pathlib import Path

OVERFLOW_SHOWN_MAX_BYTES = 16 * 1024
OVERFLOW_NOTE = "(The reply is long. All of it is in reply.md.)"


def close_fence(text: str) -> str:
    """End an open code block, which would swallow the note that follows it."""
    opened = ""
    for indent, fence, rest in re.findall(r"(?m)^( *)(`{3,}|~{3,})([^`\n]*)$", text):
        if not opened:
            opened = indent + fence
        elif fence.startswith(opened.lstrip()) and not rest.strip():
            opened = ""
    return f"{text.rstrip()}\n{opened}".rstrip()


def attach_overflow(text: str, closing_notes: tuple[str, ...]) -> str:
    """Attach a reply that exceeds the runner's limit, and return its start and closing notes."""
    whole = text.encode(errors="replace")
    directory = os.environ.get("CORRAL_OUTPUT_DIR")
    limit = int(os.environ.get("CORRAL_REPLY_MAX_BYTES") or len(whole))
    if not directory or len(whole) <= limit:
        return text
    Path(directory, "reply.md").write_bytes(whole)
    shown = whole[: min(limit // 2, OVERFLOW_SHOWN_MAX_BYTES)].decode(errors="ignore")
    # Cut at the end of a line, or of a word if that would lose too much.
    start = shown.rpartition("\n")[0]
    if len(start) < len(shown) / 2:
        start = shown.rsplit(" ", 1)[0]
    last_paragraphs = text.rsplit("\n\n", 2)[1:]
    notes = [paragraph for paragraph in last_paragraphs if paragraph.startswith(closing_notes)]
    shortened = "\n\n".join([close_fence(start), OVERFLOW_NOTE, *notes])
    return shortened if len(shortened.encode()) <= limit else OVERFLOW_NOTE[:limit]
