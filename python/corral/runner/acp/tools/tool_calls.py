"""Describe a tool call to the person who approves it: its files, and then its command or diff.

Agents send the same edit as arguments and as a diff. It is shown once, and no other argument is
left out.
"""

import itertools
import json
import os
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from corral.core.shapes import as_list, as_object, list_diffs, list_locations, read_text
from corral.core.text import join_paragraphs
from corral.core.wire.attachments import Attachment
from corral.runner.replies.choices import make_visible
from corral.runner.replies.redaction import Secrets
from corral.runner.vendors.registry import VENDORS

SHOWN_MAX_CHARS = 4000
FILE_LIST_MAX_CHARS = 8000
LINE_SHOWN_MAX_CHARS = 200  # in a diff that is too long to show whole
SUMMARY_MAX_CHARS = 80
FIRST_TITLE = "first_title"  # a key that the runner adds: later updates replace a call's title

_VERBS = {  # by action, in the list's order
    "deleted": "delete",
    "overwritten": "overwrite",
    "moved": "move",
    "changed": "change",
    "created": "create",
    "read": "read",
}
_ACTION_OF_KIND = {"delete": "deleted", "move": "moved", "edit": "changed", "read": "read"}
_RANGE_ARGUMENTS = ("offset", "limit", "pages")
_WRITES_WHOLE_FILE = re.compile(r"writ(e|ing)\b", re.IGNORECASE)


@dataclass(slots=True)
class FileChange:
    """`source` is set if the file comes from another path."""

    action: str
    path: str
    source: str = ""
    diff: list[str] = field(default_factory=list)


def list_paths(tool_call: Mapping[str, Any]) -> list[str]:
    """Return the files that a call names in its locations and diffs."""
    paths = [*list_locations(tool_call), *(diff["path"] for diff in list_diffs(tool_call))]
    return list(dict.fromkeys(paths))


def list_read_files(tool_call: Mapping[str, Any]) -> list[str]:
    """Return a call's files if reading them is all that it does. A command may do more."""
    arguments = tool_call.get("rawInput") or {}
    if tool_call.get("kind") != "read" or list_diffs(tool_call) or not isinstance(arguments, dict):
        return []
    paths = list_locations(tool_call)
    for key, value in arguments.items():
        is_path = "path" in key.lower() and value in paths
        if not (is_path or key in _RANGE_ARGUMENTS):
            return []
    return paths


def describe_folder(folder: str, cwd: Path | None) -> str:
    """Name a command's folder, unless it is unknown or the working directory."""
    if cwd is not None and not Path(folder).is_relative_to(cwd):
        cwd = Path(os.path.realpath(cwd))
    if not folder or Path(folder) == cwd:
        return ""
    return f"Folder: {format_code(_name_file(folder, cwd))}"


def summarise(update: Mapping[str, Any], cwd: Path, secrets: Secrets) -> dict[str, str]:
    """Return what an update says about its call, each fact as one short line without secrets."""
    arguments = as_object(update.get("rawInput"))
    description = find_description(update)
    raw = [update.get("title"), arguments.get("command"), description, list_paths(update)]
    if any(raw):
        secrets.reload()
    title, command, description, paths = secrets.redact_json(raw)
    facts = {
        "kind": str(update.get("kind") or ""),
        "title": str(title or ""),
        "command": _take_command({"command": command}),
        "description": " ".join(description.split()),
        "files": ", ".join(_name_file(path, cwd) for path in paths),
        "background": "yes" if arguments.get("run_in_background") else "",
    }
    return {name: _shorten_line(text.strip()) for name, text in facts.items() if text.strip()}


def find_description(tool_call: Mapping[str, Any]) -> str:
    """Return what the model says that a command is for. It may be untrue, or hold secrets."""
    for vendor in VENDORS:
        if description := vendor.read_description(tool_call).strip():
            return description
    return ""


def read_command(update: Mapping[str, Any]) -> str:
    """Return the whole command, or else the title. It may hold secrets."""
    arguments = dict(as_object(update.get("rawInput")))
    return _take_command(arguments) or str(update.get("title") or "")


def _shorten_line(text: str) -> str:
    line = make_visible(text[: SUMMARY_MAX_CHARS + 1]).replace("\n", r"\n")
    return line if len(line) <= SUMMARY_MAX_CHARS else f"{line[:SUMMARY_MAX_CHARS]}…"


def describe(tool_call: Mapping[str, Any], cwd: Path | None) -> tuple[str, list[Attachment]]:
    """Return Markdown, and the whole request as a file if that had to be shortened."""
    changes = _list_changes(tool_call, cwd)
    items = [_format_change(change, cwd) for change in changes]
    listed = _take_fitting(items, FILE_LIST_MAX_CHARS)
    paragraphs = ["\n".join(listed)]
    head = _format_arguments(tool_call, changes, cwd)
    details = _join_details(head, changes, cwd)
    shown = details
    kept_lines = 64
    while len(shown) > SHOWN_MAX_CHARS and kept_lines:
        shown = _join_details(head, changes, cwd, kept_lines)
        kept_lines = kept_lines // 2
    shown = shown[:SHOWN_MAX_CHARS]
    if shown:
        fence = make_fence(shown, 3)
        language = "diff" if any(change.diff for change in changes) else ""
        paragraphs.append(f"{fence}{language}\n{shown}\n{fence}")
    hidden = []
    if len(listed) < len(items):
        hidden.append(f"{len(items) - len(listed)} more files")
    if shown != details:
        hidden.append(f"{max(len(details) - len(shown), 1)} more characters")
    attached = []
    if hidden:
        paragraphs.append(f"**{' and '.join(hidden)} are not shown.** See request.txt.")
        whole = "\n".join([*items, details])
        attached.append(Attachment("base64", whole.encode(), "request.txt", "text/plain"))
    return join_paragraphs(*paragraphs), attached


def _take_fitting(items: list[str], max_chars: int) -> list[str]:
    """Return the first items, as many as fit."""
    total_chars = 0
    for count, item in enumerate(items):
        total_chars += len(item)
        if total_chars > max_chars:
            return items[:count]
    return items


# ---------------------------------------------------------------- files


def _format_diff(diff: Mapping[str, Any], cwd: Path | None) -> list[str]:
    from corral.runner.replies.diffs import compare

    old = str(diff.get("oldText") or "")
    lines = compare(old, str(diff.get("newText") or ""))
    if _is_whole_file(old, diff["path"], cwd):
        return lines
    # The numbers would count from the passage.
    return ["@@" if line.startswith("@@") else line for line in lines]


def _list_changes(tool_call: Mapping[str, Any], cwd: Path | None) -> list[FileChange]:
    diffs = list_diffs(tool_call)
    locations = list_locations(tool_call)
    changes: dict[str, FileChange] = {}
    for diff in diffs:  # some agents send one for each hunk
        action = _find_action(tool_call, diff, cwd)
        change = changes.setdefault(diff["path"], FileChange(action, diff["path"]))
        change.diff += _format_diff(diff, cwd)
    moves: dict[str, str] = {}  # ACP's diffs cannot express them
    for vendor in VENDORS:
        moves |= vendor.find_moves(tool_call)
    for source, target in moves.items():
        if target:
            change = changes.setdefault(target, FileChange("", target))
            change.source = source
            change.action = "overwritten" if _exists(target, cwd) else "moved"
        else:
            change = changes.setdefault(source, FileChange("", source))
            change.action = "deleted"
    default_action = "changed" if diffs else ""
    if action := _ACTION_OF_KIND.get(str(tool_call.get("kind")), default_action):
        for path in locations:
            if path not in moves:
                changes.setdefault(path, FileChange(action, path))
    return sorted(changes.values(), key=lambda change: list(_VERBS).index(change.action))


def _find_action(tool_call: Mapping[str, Any], diff: Mapping[str, Any], cwd: Path | None) -> str:
    deletes = "delete" in (tool_call.get("kind"), as_object(diff.get("_meta")).get("kind"))
    if deletes or diff.get("newText") is None:
        return "deleted"
    if not diff.get("oldText"):  # agents call it a new file even if it exists
        return "overwritten" if _exists(diff["path"], cwd) else "created"
    title = str(tool_call.get(FIRST_TITLE) or tool_call.get("title"))
    return "overwritten" if _WRITES_WHOLE_FILE.match(title) else "changed"


def _format_change(change: FileChange, cwd: Path | None) -> str:
    text = format_code(_name_file(change.path, cwd))
    if target := _find_link_target(change.path, cwd):
        text += f", which leads to {format_code(target)}"
    if change.source:
        source = format_code(_name_file(change.source, cwd))
        is_move = change.action == "moved"
        text = f"{source} to {text}" if is_move else f"{text} by **moving** {source}"
    signs = [line[0] for line in change.diff]
    counts = [f"{sign}{signs.count(sign)}" for sign in "+-" if sign in signs]
    if counts:
        text += f" ({' '.join(counts)})"
    return f"- **would {_VERBS[change.action]}** {text}"


def _name_file(path: str, cwd: Path | None) -> str:
    """Shorten a path inside the working directory. Any other stays as the agent wrote it."""
    inside = cwd is not None and Path(path).is_relative_to(cwd) and ".." not in Path(path).parts
    name = os.path.relpath(path, cwd) if inside else path
    return make_visible(name).replace("\n", r"\n")


def _find_link_target(path: str, cwd: Path | None) -> str:
    """Return where a path leads, if symbolic links or `..` take it elsewhere."""
    if cwd is None or "\0" in path or not path.isprintable():
        return ""
    root = Path(os.path.realpath(cwd))
    real = os.path.realpath(cwd / path)
    return "" if Path(real) == root / _name_file(path, cwd) else _name_file(real, root)


def _is_whole_file(passage: str, path: str, cwd: Path | None) -> bool:
    """Guess by their sizes whether the passage is the file's whole content."""
    try:
        return ((cwd or Path("/")) / path).stat().st_size == len(passage.encode())
    except OSError, ValueError:
        return False


def _exists(path: str, cwd: Path | None) -> bool:
    return os.path.lexists((cwd or Path("/")) / path)


# ---------------------------------------------------------------- the command and the arguments


def _format_arguments(
    tool_call: Mapping[str, Any], changes: list[FileChange], cwd: Path | None
) -> list[str]:
    """Return the lines about the call that neither the list of files nor a diff has."""
    raw = tool_call.get("rawInput")
    arguments: dict[str, Any] = {}
    if isinstance(raw, dict):
        arguments = dict(raw)
    elif raw:
        arguments = {"input": raw}
    command = _take_command(arguments)
    lines = [_format_title(tool_call, command, changes), command]
    shown_elsewhere: list[object] = [change.path for change in changes]
    diffs = list_diffs(tool_call)
    for diff in diffs:
        shown_elsewhere += [diff.get("oldText"), diff.get("newText")]
    for vendor in VENDORS:
        shown_elsewhere += [arguments.get(key) for key in vendor.list_repeated_arguments(tool_call)]
    defaults = {"replace_all": False, "cwd": str(cwd)}
    for key, value in arguments.items():
        is_default = key in defaults and value == defaults[key]
        is_repeat = bool(diffs) and value in shown_elsewhere
        if not (is_default or is_repeat):
            lines.append(_format_argument(key, value))
    if not raw:
        lines += [read_text(item) for item in as_list(tool_call.get("content"))]
        if not changes:
            lines += list_locations(tool_call)
    return [line for line in lines if line]


def _take_command(arguments: dict[str, Any]) -> str:
    """Remove the command from the arguments and return it as text, or nothing if it has none."""
    match arguments.get("command"):
        case str(command) if command.strip():
            pass
        case list(words) if words and all(isinstance(word, str) for word in words):
            command = shlex.join(words)
        case _:
            return ""
    del arguments["command"]
    return command


def _format_title(tool_call: Mapping[str, Any], command: str, changes: list[FileChange]) -> str:
    """Return the tool's name and title, unless the command or the diff says the same."""
    kind = tool_call.get("kind")
    title = str(tool_call.get("title") or "")
    if kind == "edit" and any(change.diff for change in changes):
        return ""
    if command and title and command.startswith(title.strip("`").rstrip(".…")):
        title = ""
    if kind == "execute" and (command or title):
        return title
    name = str(tool_call.get("name") or kind or "")  # a title may be only a file's path
    return ": ".join(filter(None, [name, title])) or "unnamed tool"


def _format_argument(key: str, value: object) -> str:
    """Text keeps its lines, indented so that it cannot pass for another argument."""
    if not isinstance(value, str) or not value or value != value.strip(" "):
        value = json.dumps(value, ensure_ascii=False)
    return f"{key}: {value}".replace("\n", "\n    ")


# ---------------------------------------------------------------- diffs


def _join_details(
    head: list[str], changes: list[FileChange], cwd: Path | None, kept_lines: int | None = None
) -> str:
    lines = list(head)
    for change in changes:
        if change.diff and len(changes) > 1:
            lines.append(f"Changes to {_name_file(change.path, cwd)}:")
        lines += change.diff if kept_lines is None else _abridge(change.diff, kept_lines)
    return make_visible("\n".join(lines))


def _abridge(diff: list[str], kept_lines: int) -> list[str]:
    """Shorten each block of removed or added lines, so that every change stays in sight."""
    lines = []
    for sign, group in itertools.groupby(diff, key=lambda line: line[0]):
        block = list(group)
        for line in block[:kept_lines]:
            is_long = len(line) > LINE_SHOWN_MAX_CHARS
            lines.append(f"{line[:LINE_SHOWN_MAX_CHARS]}…" if is_long else line)
        if sign in "+-" and len(block) > kept_lines:
            verb = "added" if sign == "+" else "removed"
            lines.append(f"… {len(block) - kept_lines} more lines {verb}")
    return lines


def format_code(text: str) -> str:
    fence = make_fence(text, 1)
    return f"{fence} {text} {fence}" if "`" in text or not text else f"`{text}`"


def make_fence(text: str, length_min: int) -> str:
    """Return more backticks than the text has in a row, so that it cannot close the fence."""
    longest = max((len(run) for run in re.findall("`+", text)), default=0)
    return "`" * max(length_min, longest + 1)
