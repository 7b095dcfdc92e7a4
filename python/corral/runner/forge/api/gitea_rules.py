"""The checks that a protected branch on Gitea or Forgejo requires before a merge. No I/O."""

import re
from fnmatch import fnmatchcase
from typing import Any, Final

_ALTERNATIVES: Final = re.compile(r"(?<!\\)\{([^{}]*)\}")
_ESCAPED: Final = re.compile(r"\\(.)")


def find_missing(branch: Any, names: list[str]) -> list[str]:
    """Return the patterns that a branch, given as the API's JSON, requires and no name matches."""
    if not branch.get("enable_status_check"):
        return []
    patterns = branch.get("status_check_contexts") or []
    return [one for one in patterns if not any(_matches(name, one) for name in names)]


def _matches(name: str, pattern: str) -> bool:
    """Whether a check's name matches a glob, which can also have `{a,b}` and backslash escapes."""
    if name == pattern:
        return True
    if found := _ALTERNATIVES.search(pattern):
        before = pattern[: found.start()]
        after = pattern[found.end() :]
        return any(_matches(name, before + choice + after) for choice in found[1].split(","))
    return fnmatchcase(name, _ESCAPED.sub(_escape, pattern))


def _escape(found: re.Match[str]) -> str:
    """Return an escaped character as `fnmatch` takes it literally."""
    return f"[{found[1]}]" if found[1] in "*?[" else found[1]
