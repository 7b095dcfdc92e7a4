"""Find an agent's Markdown links to its own files, which no reader can follow."""

import os
import re
from collections.abc import Callable, Sequence
from pathlib import Path, PurePath
from urllib.parse import unquote

from corral.core.citations import replace_citations
from corral.core.prose import replace_in_prose

_LINK = (
    r"(?<!\\)!?\[(?P<label>(?:[^][\n]|\[[^][\n]{0,99}\](?!\()){0,300})\]"
    r"""\((?:<(?P<spaced>[^>\n]{1,1024})> ?|(?P<target>(?:[^()\n"]|\([^()\n]{0,99}\)){1,1024}))"""
    r"""(?:"[^"\n]{0,300}")?\)"""
)
_CITED_LINES = r"【F:(?P<path>[^†【】`\n]{1,1024})†(?P<lines>L\d+(?:-L?\d+)?)】"  # Codex's models
_LOCAL_SCHEME = re.compile(
    r"\A(file://(localhost)?(?=/)|file:|sandbox:"
    r"|(vscode(-insiders)?|cursor|windsurf|zed)://file/?(?=/))",
    re.IGNORECASE,
)
_OTHER_SCHEME = re.compile(r"\A([a-z][a-z\d+.-]*:|//|#)", re.IGNORECASE)
_POSITION = r"L?\d++(?:[:C]\d++)?"
_LINES = rf"(?P<lines>{_POSITION}(?:(?:[-–—+]|\.\.|, ?){_POSITION}){{0,20}})"
_EXTENSION = r"\.[a-z][a-z\d]{0,9}"
_LINE_NOTATIONS = tuple(
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"(?P<path>.*?)(?:\?plain=1)?(?:::?|#(?=L)|[#?:]lines?[-=: ]?){_LINES}:?",
        r"(?P<path>.*?)(?-i:(?P<anchor>#L\d.*))",  # of an unknown form, which is kept
        # Without an extension, these could be a file's name, as in `draft(2)`.
        rf"(?P<path>.*?{_EXTENSION})(?:#|,? lines? ){_LINES}",
        rf"(?P<path>.*?{_EXTENSION}) ?\((?:lines? )?{_LINES}\)",
    )
)
_FILE_NAME = re.compile(rf"(?!www\.).*{_EXTENSION}(?<!\.com|\.org|\.net)", re.IGNORECASE)


def local_path(target: str) -> str | None:
    """Return a link's path, or None if it points to a server or to a line of source code."""
    path = _LOCAL_SCHEME.sub("", target.strip())
    _, line = _split_line(unquote(path))
    return None if line or _OTHER_SCHEME.match(path) else path


def list_file_links(text: str) -> list[str]:
    """Return the paths of the links that clearly mean a file, unlike `a[i](x.y)` or `[a](url)`."""
    paths = []

    def collect(link: re.Match[str]) -> str:
        path = local_path(link["spaced"] or link["target"])
        before = link.string[max(link.start() - 1, 0) : link.start()]
        is_index = re.match(r"[A-Za-z\d\])]", before)
        _, label_line = _split_line(link["label"].strip("`"))
        if (
            path
            and not (is_index or label_line)
            and (_FILE_NAME.fullmatch(path) or link["label"] == path)
        ):
            paths.append(path)
        return link[0]

    if "](" in text:
        replace_in_prose(_LINK, collect, text)
    return paths


def replace_links(text: str, attach: Callable[[str], bool]) -> str:
    """Offer each Markdown link outside code to `attach`. An attached one becomes its label."""

    def replace(link: re.Match[str]) -> str:
        path = local_path(link["spaced"] or link["target"])
        return link["label"] if path and attach(path) else link[0]

    return replace_in_prose(_LINK, replace, text) if "](" in text else text


def make_readable(text: str, roots: Sequence[Path]) -> str:
    """Rewrite what only the agent's own interface can show."""
    return replace_citations(format_links(text, roots))


def format_links(text: str, roots: Sequence[Path]) -> str:
    """Write a link to a line, or to a file in `roots`, as a relative path: `src/cart.py:2`."""
    if "【F:" in text:
        text = replace_in_prose(_CITED_LINES, lambda cited: _format_citation(cited, roots), text)
    if "](" in text:
        text = replace_in_prose(_LINK, lambda link: _format_link(link, roots), text)
    return text


def _format_citation(cited: re.Match[str], roots: Sequence[Path]) -> str:
    path = _make_relative(cited["path"], roots) or cited["path"]
    shown = f"`{path}{_format_lines(cited['lines'])}`"
    before = cited.string[max(cited.start() - 1, 0) : cited.start()]
    return f" {shown}" if before.strip() else shown


def _format_link(link: re.Match[str], roots: Sequence[Path]) -> str:
    target = _LOCAL_SCHEME.sub("", (link["spaced"] or link["target"]).strip())
    path, line = _split_line(target)
    if not os.path.lexists(path):
        path, line = _split_line(unquote(target))
    label, label_line = _split_line(link["label"].strip("`"))
    names_path = bool(label) and (label == path or path.endswith(f"/{label}"))
    if names_path:
        line = line or label_line
    relative = _make_relative(path, roots)
    is_file = re.search("[/.]", path) or any(os.path.lexists(root / path) for root in roots)
    is_line_of_file = line and path and is_file and not _OTHER_SCHEME.match(path)
    if not (relative or is_line_of_file) or "`" in path + line or not path.isprintable():
        return link[0]
    shown = f"`{relative or path}{line}`"
    if (names_path or not label) and label_line in ("", line):
        return shown
    return f"{link['label']} ({shown})"


def _split_line(target: str) -> tuple[str, str]:
    """Return the path and its lines, or no lines."""
    for notation in _LINE_NOTATIONS:
        if match := notation.fullmatch(target):
            return match["path"], match.groupdict().get("anchor") or _format_lines(match["lines"])
    return target, ""


def _format_lines(lines: str) -> str:
    """Write `L2C5..L4` as `:2:5-4`."""
    return ":" + lines.upper().replace("L", "").replace("C", ":").replace("..", "-")


def _make_relative(path: str, roots: Sequence[Path]) -> str:
    for root in roots:
        if PurePath(path).is_relative_to(root):
            return str(PurePath(path).relative_to(root))
    return ""
