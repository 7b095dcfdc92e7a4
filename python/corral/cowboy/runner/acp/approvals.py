"""Permission requests: the question shown to a person, and the meaning of their answer."""

import difflib
import json
import re
from collections.abc import Mapping
from typing import Any

from corral.cowboy.attachments import Attachment

SHOWN_MAX_CHARS = 4000
ANSWER_MAX_BYTES = 512
DIFF_LINE_PAIRS_MAX = 25_000_000  # difflib is quadratic, and it blocks the runner

_YES = frozenset(
    {"yes", "y", "yep", "yeah", "approve", "approved", "allow", "ok", "okay", "👍", "✅"}
)
_NO = frozenset({"no", "n", "nope", "deny", "denied", "reject", "stop", "cancel", "👎", "❌"})
_COURTESIES = frozenset({"", "please", "thanks"})
_EMOJI_MODIFIERS = re.compile("[\ufe0f\U0001f3fb-\U0001f3ff]")


def parse_decision(answer: bytes, agent: str) -> bool | None:
    """Return True to approve, False to deny, None if unclear.

    Only a bare yes approves. "Yes, but not in /etc" sets a condition that nobody would enforce.
    """
    words = _split_words(answer, agent)
    if words and words[0] in _NO:
        return False
    return True if is_bare(answer, agent) else None


def is_bare(answer: bytes, agent: str) -> bool:
    """Whether the answer is a yes or a no and says nothing else."""
    words = set(_split_words(answer, agent))
    return bool(words) and (words <= _YES or words <= _NO) and len(answer) <= ANSWER_MAX_BYTES


def _split_words(answer: bytes, agent: str) -> list[str]:
    """Drop courtesies and mentions of the agent. "@bob ok" is meant for somebody else."""
    text = _EMOJI_MODIFIERS.sub("", answer[:ANSWER_MAX_BYTES].decode(errors="replace"))
    name = re.escape(agent)
    mention = rf"(?<!\S)@([\w.-]*[._-])?{name}(:\S*|,)?(?!\S)|\A{name}[:,]?\s"
    text = re.sub(mention, "", text.casefold().strip())
    return [word for word in re.split(r"[\s.,:!*]+", text) if word not in _COURTESIES]


def find_option(options: object, kind: str) -> str | None:
    """Return the id of the first permission option of this kind. Agents order them differently."""
    for offered in options if isinstance(options, list) else ():
        match offered:
            case {"kind": its_kind, "optionId": str(option_id)} if its_kind == kind:
                return option_id
    return None


def format_question(tool_call: Mapping[str, Any], left_s: float) -> tuple[str, list[Attachment]]:
    """Return the question as Markdown, with the whole request attached if it is too long."""
    details = _format_details(tool_call)
    shown = details[:SHOWN_MAX_CHARS]
    fence = "`" * max(3, 1 + max(map(len, re.findall("`+", shown)), default=0))
    paragraphs = ["The agent asks for permission to use a tool:", f"{fence}\n{shown}\n{fence}"]
    attached = []
    if shown != details:
        hidden = len(details) - len(shown)
        paragraphs.append(f"**{hidden} more characters are not shown.** See request.txt.")
        attached.append(Attachment("base64", details.encode(), "request.txt", "text/plain"))
    left = f"{left_s / 60:.0f} minutes" if left_s >= 120 else f"{left_s:.0f} seconds"
    paragraphs.append(f"Reply **yes** or **no**. No answer within {left} means no.")
    return "\n\n".join(paragraphs), attached


def _format_details(tool_call: Mapping[str, Any]) -> str:
    tool = tool_call.get("name") or tool_call.get("kind")  # a title may be only a file's path
    lines = [": ".join(map(str, filter(None, [tool, tool_call.get("title")]))) or "unnamed tool"]
    arguments, content = tool_call.get("rawInput"), tool_call.get("content")
    if arguments:
        lines.append(json.dumps(arguments, indent=2, ensure_ascii=False))
    for item in content if isinstance(content, list) else ():
        match item:
            case {"type": "diff", "path": str(path)}:
                old, new = (str(item.get(key) or "") for key in ("oldText", "newText"))
                lines += [f"Changes to {path}:", *_diff(old, new)]
            case {"content": {"text": str(text)}} if not arguments:
                lines.append(text)
    if not arguments and tool_call.get("locations"):
        lines.append(json.dumps(tool_call["locations"], ensure_ascii=False))
    # Control and bidirectional characters could make a command look like another one.
    return re.sub(r"[^\n\t -~]", _escape_invisible, "\n".join(lines))


def _diff(old: str, new: str) -> list[str]:
    """Return the changed lines. Some agents send the whole file, before and after."""
    before, after = (text.split("\n") if text else [] for text in (old, new))
    if len(before) * len(after) > DIFF_LINE_PAIRS_MAX:
        return [*(f"-{line}" for line in before), *(f"+{line}" for line in after)]
    return list(difflib.unified_diff(before, after, lineterm=""))[2:]


def _escape_invisible(found: re.Match[str]) -> str:
    return found[0] if found[0].isprintable() else ascii(found[0])[1:-1]
