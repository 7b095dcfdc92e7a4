"""Put an agent's Markdown and durations into a chat message."""

from corral.core.wire.attachments import Attachment

MARKDOWN_MAX_BYTES = 10_000  # of a plan, which must fit one chat message with the rest


def format_duration(seconds: float) -> str:
    hours, minutes = divmod(round(seconds / 60), 60)
    if hours >= 2:
        return f"{hours} hours {minutes} min" if minutes else f"{hours} hours"
    return f"{seconds / 60:.0f} minutes" if seconds >= 120 else f"{seconds:.0f} seconds"


def shorten(markdown: str, file_name: str) -> tuple[str, list[Attachment]]:
    """Return the start of an agent's Markdown, and the whole as a file if that is longer."""
    whole = markdown.strip().encode(errors="replace")
    shown = close_fence(whole[:MARKDOWN_MAX_BYTES].decode(errors="ignore"))
    if len(whole) <= MARKDOWN_MAX_BYTES:
        return shown, []
    note = f"**The rest is not shown.** See {file_name}."
    return f"{shown}\n\n{note}", [Attachment("base64", whole, file_name, "text/markdown")]


def close_fence(markdown: str) -> str:
    """End an open code block, which would swallow the text that follows it."""
    if "```" not in markdown and "~~~" not in markdown:
        return markdown
    from markdown_it import MarkdownIt  # slow to import, and rarely needed

    parser = MarkdownIt("commonmark", {"html": False}).disable(["inline", "text_join"])
    # An added paragraph is the last token, unless an open code block swallows it.
    last = parser.parse(f"{markdown}\n\nend")[-1]
    return f"{markdown}\n{last.markup}" if last.type == "fence" else markdown
