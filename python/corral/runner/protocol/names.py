"""The names of agents, sources, projects and sessions."""

import re
from collections.abc import Mapping
from typing import Any

from corral.core.ids import hex_id

NAME_PART = r"[a-z][a-z0-9-]{0,30}"
NAME_PATTERN = f"^{NAME_PART}$"
DEFAULT_PROJECT = "default"  # in `!project`, it stands for `default_project`
BRANCH_PREFIX = "corral/"  # unless the project sets another
CLONES_FOLDER = "clones"
CHECK_CLONE_PREFIX = "ci-"  # of the clone in which a check runs
CHECK_HOME = "check"  # in the folder of each home, the one that its checks have
CHECK_REPOSITORIES = "check-repositories"  # beside the journals, where no sandbox sees them
OWNER_HOME = "owner"
PEOPLE_SUFFIX = ".people"  # beside an isolated agent's home, this folder has its other homes
# If this folder exists, it holds the reply socket alone. A sandbox mounts the folder, because a
# restarted daemon makes a new socket.
REPLY_FOLDER = "reply"
_STEM = re.compile(r"(.+?/)([0-9a-f]{8})(?=-|\Z)")


def is_name(text: str) -> bool:
    """Whether `text` is a valid agent or source name. Names appear in ACLs, users and paths."""
    return re.fullmatch(NAME_PART, text) is not None


def session_id(agent: str, source: str, channel: bytes) -> str:
    """Stable per source and channel, so that an agent can reopen its session."""
    return hex_id("cowboy/session/1", agent, source, channel)


def source_of(turn: str) -> str:
    """Return the source in a turn id (`<agent>.<source>.…`), or an empty string."""
    _, _, rest = turn.partition(".")
    return rest.partition(".")[0]


def find_stem(branch: str) -> str:
    """Return a branch's *stem*, which is `corral/ID` for that branch and for `corral/ID-…`.

    Each conversation has one stem, and the right to push is granted by stem. A project's
    `branch_prefix` stands in place of `corral/`.
    """
    match = _STEM.match(branch)
    return match[0] if match else branch.partition("-")[0]


def encode_branch(branch: str) -> str:
    """Return a branch's name for a record. A hyphen of its prefix becomes `~`, which git forbids.

    Release 0.11 ends a stem at the first hyphen, so `bug-fix/ID` would let it push `bug-…`.
    """
    stem = find_stem(branch)
    return stem.replace("-", "~") + branch.removeprefix(stem)


def decode_branch(stored: str) -> str:
    return stored.replace("~", "-")


def is_corrals_branch(name: str) -> bool:
    """Whether this is a conversation's branch, `corral/ID` or `corral/ID-…`, with any prefix.

    Under another prefix, an id has a letter, so that `release/20240101` is not taken for one.
    """
    match = _STEM.match(name)
    return match is not None and (match[1] == BRANCH_PREFIX or not match[2].isdigit())


def apply_prefix(branch: str, project: Mapping[str, Any]) -> str:
    """Return a conversation's branch as a project with these settings would name it."""
    prefix: str = project.get("branch_prefix") or BRANCH_PREFIX
    stem = find_stem(branch)
    ident = stem.rpartition("/")[2]
    if prefix != BRANCH_PREFIX and ident.isdigit():
        ident = "a" + ident[1:]
    return prefix + ident + branch.removeprefix(stem)
