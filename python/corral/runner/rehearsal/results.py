"""What a rehearsal finds. Each kind of deployment words a need in its own settings."""

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple


class Remedy(Enum):
    HOST = auto()
    IGNORED_FILE = auto()
    READABLE = auto()
    WRITABLE = auto()
    TOOLS = auto()
    SCRIPT = auto()
    SSH_KEY = auto()
    TOKEN = auto()


class Need(NamedTuple):
    """A remark about a check. `value` is the host or the path that its remedy takes."""

    text: str
    remedy: Remedy | None = None
    value: str = ""


class Result(NamedTuple):
    """The outcome of a check. A warning passes, but names something that may stop a task."""

    check: str
    has_passed: bool
    needs: Sequence[Need] = ()
    is_warning: bool = False
