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
_LOCAL_SCHEME = re.compile(r"\A(file://(localhost)?(?=/)|file:|sandbox:)", re.IGNORECASE)
_OTHER_SCHEME = re.compile(r"\A([a-z][a-z\d+.-]*:|//|#)", re.IGNORECASE)
_SOURCE_LINE = re.compile(r"(:\d+(:\d+)?([-–]\d+(:\d+)?)?|#L\d+.*)\Z")
_LINE_ANCHOR = re.compile(r"#L\d+(C\d+)?(-L?\d+(C\d+)?)?")


def local_path(target: str) -> str | None:
    """Return a link's path, or None if it points to a server or to a line of source code."""
    path = _LOCAL_SCHEME.sub("", target.strip())
    return None if _OTHER_SCHEME.match(path) or _SOURCE_LINE.search(path) else path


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

    def replace(link: re.Match[str]) -> str:
        path, line = _split_line(_LOCAL_SCHEME.sub("", (link["spaced"] or link["target"]).strip()))
        if not os.path.lexists(path):
            path = unquote(path)
        relative = _make_relative(path, roots)
        is_line_of_file = line and re.search("[/.]", path) and not _OTHER_SCHEME.match(path)
        if not (relative or is_line_of_file) or "`" in path + line or not path.isprintable():
            return link[0]
        shown = f"`{relative or path}{line}`"
        label = link["label"].strip("`")
        repeats = f"/{path}".endswith(f"/{label}") or f"/{path}{line}".endswith(f"/{label}")
        if not label or repeats or label in (path, path + line):
            return shown
        return f"{link['label']} ({shown})"

    return replace_in_prose(_LINK, replace, text) if "](" in text else text


def _split_line(target: str) -> tuple[str, str]:
    """Return the path and its line, with `#L2C5` written as `:2:5`."""
    match = _SOURCE_LINE.search(target)
    if match is None:
        return target, ""
    line = match[0]
    if _LINE_ANCHOR.fullmatch(line):
        line = line.replace("#", ":").replace("C", ":").replace("L", "")
    return target[: match.start()], line


def _make_relative(path: str, roots: Sequence[Path]) -> str:
    for root in roots:
        if PurePath(path).is_relative_to(root):
            return str(PurePath(path).relative_to(root))
    return ""
