"""The key under which the ledger stores a conversation with an agent. No I/O."""

import re
from enum import StrEnum
from typing import Final, NamedTuple

_TASK_BRANCH: Final = re.compile(r"(issue|pull):([0-9]+):(.+)")


class TaskKind(StrEnum):
    ISSUE = "issue"
    PULL = "pull"


class Task(NamedTuple):
    """The conversation of an issue task, or of a pull request's follow-up turns.

    It runs beside its chat's conversation, and only a reply to one of its messages reaches it.
    It is stored as a key's branch, which the stored function `bridge_task_context` also reads.
    """

    kind: TaskKind
    number: int
    context_id: str

    def __str__(self) -> str:
        return f"{self.kind}:{self.number}:{self.context_id}"

    @property
    def name(self) -> str:
        noun = "issue" if self.kind is TaskKind.ISSUE else "pull request"
        return f"{noun} {self.number}"

    @property
    def header(self) -> str:
        return f"{self.name.capitalize()}:"


class ContextKey(NamedTuple):
    """Stored as "ROOM", "ROOM THREAD" or "ROOM THREAD USER", and a second line with any `branch`.

    The stored functions `bridge_link` and `bridge_context_thread` read the same format.
    """

    room_id: str
    thread_root: str = ""  # set if the agent has a conversation per thread
    user: str = ""  # set for someone who may not read the thread's root
    branch: str = ""  # a `Task`, or set once no new message may continue it, as after `!new`

    @classmethod
    def parse(cls, stored: str) -> ContextKey:
        place, _, branch = stored.partition("\n")
        room_id, _, rest = place.partition(" ")
        thread_root, _, user = rest.partition(" ")
        return cls(room_id, thread_root, user, branch)

    def __str__(self) -> str:
        place = " ".join(filter(None, (self.room_id, self.thread_root, self.user)))
        return f"{place}\n{self.branch}" if self.branch else place


def add_branch(stored: str, branch: str) -> str:
    return str(ContextKey.parse(stored)._replace(branch=branch))


def remove_branch(stored: str | None) -> str | None:
    """Return the key that a new message in the same place would get."""
    if not stored:
        return stored
    return add_branch(stored, "")


def find_task(stored: str | None) -> Task | None:
    """Return None if the key is a chat's own conversation, or an isolated run's."""
    match = _TASK_BRANCH.fullmatch(ContextKey.parse(stored or "").branch)
    if match is None:
        return None
    return Task(TaskKind(match[1]), int(match[2]), match[3])
