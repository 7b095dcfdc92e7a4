"""The request for a clone, and its refusal. Only a runner that clones loads `cloning`."""

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.replies.outcome import AgentError

# Returns the name and address of the token's account.
FindIdentity = Callable[[Git, ForgeRoute], Awaitable[tuple[str, str]]]


class CloneRequest(NamedTuple):
    """What a conversation's new clone is made from, and for whom.

    `is_replacement` says that the conversation may have pushed from an earlier clone.
    `is_for_guest` says that it has another home than the owner's.
    `is_follow_up` says that Corral has started it, to fix a pull request.
    `is_for_issue` says that it is an issue task's, which must leave room for the chats.
    """

    project: Mapping[str, Any]
    checkout: Path
    branch: str
    is_replacement: bool = False
    forge: ForgeRoute | None = None
    session: str = ""
    is_for_guest: bool = False
    is_follow_up: bool = False
    is_for_issue: bool = False
    find_identity: FindIdentity | None = None


class NoRoomError(AgentError):
    """All clones that could make room are in use, or have work."""


class SourceError(CommandError):
    """The source cannot be cloned, for a `reason` that the sender may see."""

    def __init__(self, reason: str, cause: str = "") -> None:
        super().__init__(cause or reason)
        self.reason = reason
