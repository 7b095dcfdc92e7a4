"""The names of agents, sources, projects and sessions."""

import re

from corral.core.ids import hex_id

NAME_PART = r"[a-z][a-z0-9-]{0,30}"
NAME_PATTERN = f"^{NAME_PART}$"
DEFAULT_PROJECT = "default"  # in `!project`, it stands for `default_project`
CLONES_FOLDER = "clones"
CHECK_CLONE_PREFIX = "ci-"  # of the clone in which a check runs
CHECK_HOME = "check"  # in the folder of each home, the one that its checks have
CHECK_REPOSITORIES = "check-repositories"  # beside the journals, where no sandbox sees them
OWNER_HOME = "owner"
PEOPLE_SUFFIX = ".people"  # beside an isolated agent's home, this folder has its other homes
# If this folder exists, it holds the reply socket alone. A sandbox mounts the folder, because a
# restarted daemon makes a new socket.
REPLY_FOLDER = "reply"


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


def is_corrals_branch(name: str) -> bool:
    """Whether this is a conversation's branch, `corral/ID` or `corral/ID-…`."""
    return re.fullmatch(r"corral/[0-9a-f]{8}(-.*)?", name) is not None
