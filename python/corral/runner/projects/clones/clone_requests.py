"""The request for a clone, and its refusal. Only a runner that clones loads `cloning`."""

import re
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from corral.core.wire.issues import Holder
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.messages import RunOutcome
from corral.runner.replies.outcome import AgentError

DISK_FULL = "the disk is full"
_NO_SPACE = re.compile(
    f"No space left on device|Disk quota exceeded|out of diskspace|{DISK_FULL}", re.IGNORECASE
)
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
    """All clones that could make room are in use, or have work.

    `will_pass` says that one is in use. `holders` are the issues whose idle clones have work.
    """

    def __init__(self, directory: Path, holders: tuple[Holder, ...], *, will_pass: bool) -> None:
        detail = (
            "all checkouts are in use or have work that the remote did not confirm; "
            "finish some in other conversations, or ask the operator to run `corral clones` "
            "or raise checkouts_max"
        )
        super().__init__(RunOutcome.START_FAILED, detail, f"checkouts: {directory}")
        self.holders = holders
        self.will_pass = will_pass


class CloneError(AgentError):
    """A clone has failed. `is_outage` says that its server did not respond."""

    def __init__(self, error: CommandError, *, has_space: bool) -> None:
        reason = error.reason if isinstance(error, SourceError) else ""
        if not has_space or is_disk_full(f"{reason} {error}"):
            reason = DISK_FULL
        detail = "the project could not be cloned; ask the operator, who can see the cause"
        if reason:
            detail = f"the project could not be cloned: {reason}; ask the operator"
        super().__init__(RunOutcome.START_FAILED, detail, str(error))
        self.is_outage = isinstance(error, SourceError) and error.is_outage
        self.reason = reason if self.is_outage else detail


class SourceError(CommandError):
    """The source cannot be cloned, for a `reason` that the sender may see."""

    def __init__(self, reason: str, cause: str = "", *, is_outage: bool = False) -> None:
        super().__init__(cause or reason)
        self.reason = reason
        self.is_outage = is_outage


def is_disk_full(error: str) -> bool:
    """Whether the text of git's, the system's or Corral's error says so."""
    return _NO_SPACE.search(error) is not None
