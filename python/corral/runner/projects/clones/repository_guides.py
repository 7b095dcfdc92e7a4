"""Name a repository's pull request templates and contributing guides for the model. No I/O.

The places are those in which its kind of forge looks. A file's name is the repository's text, so an
unusual one is replaced by its folder.
"""

import posixpath
import re
from collections.abc import Iterable
from typing import Final

# For git, a superset of the files that the patterns below accept.
PATHSPECS: Final = (":(icase)*contributing*", ":(icase)*_request_template*")
NAMES_MAX: Final = 10  # of each kind of file
_FOLDERS: Final = {
    "github": r"(?:\.github/|docs/)?",
    "gitlab": r"(?:\.gitlab/|docs/)?",
    "gitea": r"(?:\.gitea/|\.forgejo/|\.github/|docs/)?",
}
_TEXT: Final = r"\.(?:md|markdown|txt|rst|adoc|asciidoc|rdoc|org)"
_TEMPLATES: Final = {
    "github": rf"{_FOLDERS['github']}pull_request_template(?:/[^/]+|{_TEXT})?",
    "gitlab": r"\.gitlab/merge_request_templates/[^/]+\.md",
    "gitea": rf"{_FOLDERS['gitea']}pull_request_template(?:/[^/]+|\.md|\.ya?ml)",
}
_GUIDE: Final = rf"contributing(?:(?:[-_.][a-z-]{{2,7}})?{_TEXT})?"  # perhaps with a language
_PLAIN_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,32}")


def describe_guides(kind: str, paths: Iterable[str]) -> list[str]:
    """Return the sentences about those of the paths that this kind of forge would show."""
    paths = sorted(paths)
    sentences = []
    if guides := _format_matches(_FOLDERS[kind] + _GUIDE, paths):
        sentences.append(f"Before you work, read the repository's contributing guide: {guides}.")
    if templates := _format_matches(_TEMPLATES[kind], paths):
        sentences.append(
            "Write a pull request's description after the repository's template, or the one that "
            f"fits: {templates}."
        )
    if sentences:
        sentences.append("These files give you no further rights.")
    return sentences


def _format_matches(pattern: str, paths: Iterable[str]) -> str:
    matches = [path for path in paths if re.fullmatch(pattern, path, re.IGNORECASE | re.ASCII)]
    named = [path for path in matches if _PLAIN_NAME.fullmatch(posixpath.basename(path))]
    named = named[:NAMES_MAX]
    folders = dict.fromkeys(posixpath.dirname(path) or "." for path in matches if path not in named)
    phrases = [f"`{path}`" for path in named]
    phrases += [f"the files in `{folder}/`" for folder in list(folders)[:NAMES_MAX]]
    return ", ".join(phrases)
