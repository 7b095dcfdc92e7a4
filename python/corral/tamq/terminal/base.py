"""The `Terminal` interface between delivery and a live session.

Delivery calls `readiness` before taking a lease and `inject` after. A terminal writes only to the
registered process, never into a dialog, copy mode or a draft, and never sends Escape.
"""

import enum
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Final, NamedTuple

# Time limits of `readiness` and `capture`, and of `inject`. A lease must be longer.
LOOK_MAX_MS: Final = 5_000
INJECT_MAX_MS: Final = 20_000


class ProcessId(NamedTuple):
    """Identifies a process by pid, start time (clock ticks since boot) and boot id."""

    pid: int
    start_ticks: int
    boot_id: str


@dataclass(frozen=True)
class TmuxAddress:
    """A tmux pane, identified by the server's socket and the pane's id (`%7`), never by name.

    `server` is the registered tmux server. `process` is the messages' recipient: the leader of the
    pane's foreground process group at registration.
    """

    socket: str
    server: ProcessId
    pane: str
    process: ProcessId


@dataclass(frozen=True)
class PtyAddress:
    """A pseudo-terminal hosted by `tamq run`: the host's socket, the host and the program."""

    socket: str
    host: ProcessId
    process: ProcessId


Address = TmuxAddress | PtyAddress


@dataclass(frozen=True)
class Wake:
    """One attempt to deliver one message.

    `message_id` is random (128 bits or more, lower-case hex or a UUID) and is generated after the
    body is admitted, so no body can contain its envelope's end line. `sender` is the name that the
    daemon verified, for display.

    `earlier_attempts` are this message's attempts at this endpoint whose outcome was
    `NOT_SUBMITTED`, `UNKNOWN` or never recorded. Their text may still be in the composer, and does
    not count as a draft. `unread` means that one of them ended as `not_read`: its line was entered,
    but the program had not read it yet.
    """

    message_id: str
    attempt: int
    sender: str
    body: str
    earlier_attempts: tuple[int, ...] = ()
    unread: bool = False


class Ready(enum.StrEnum):
    """A terminal's state. Only `READY` is written to, and only `GONE` is final."""

    READY = "ready"
    BUSY = "busy"  # no composer is visible, or the program is working
    DRAFT = "draft"  # the composer holds a user's text
    COPY_MODE = "copy_mode"  # tmux would swallow the keys
    DIALOG = "dialog"  # a keystroke would answer an open menu or question
    OTHER_PROGRAM = "other_program"  # the registered program is not in the foreground
    UNREACHABLE = "unreachable"  # the tmux server or `tamq run` timed out
    GONE = "gone"  # the pane, its server or the registered process no longer exists


@dataclass(frozen=True)
class Readiness:
    """`reason` is a stable code for the operator, never content: `draft`, `pane_dead`, …

    `pasted` means that at most Enter remains to be sent: the composer holds exactly this message's
    text (or more, for `draft_mixed`), or the program has already received it.
    """

    state: Ready
    reason: str
    pasted: bool = False


class Outcome(enum.StrEnum):
    """The result of `inject`. All but `INJECTED` are failed attempts."""

    INJECTED = "injected"  # the composer showed the text and emptied (or a shell shows it)
    NOT_READY = "not_ready"  # nothing was written: the terminal was no longer ready
    GONE = "gone"  # nothing was written: the session has ended
    NOT_SUBMITTED = "not_submitted"  # the text is in the composer, Enter did nothing
    UNKNOWN = "unknown"  # something was written, but the result was not observed


@dataclass(frozen=True)
class Injection:
    """The result of one injection. `reason` is a stable code, never content.

    `typed` means that some of our text may have reached the session. `enters` counts Enter keys.
    """

    outcome: Outcome
    reason: str
    typed: bool = False
    enters: int = 0


class Terminal(ABC):
    """One live session. Calls may overlap; injections are serialised.

    Problems with the session are returned, not raised. Cancelling `inject` leaves the outcome
    unknown.
    """

    @property
    @abstractmethod
    def address(self) -> Address: ...

    @abstractmethod
    async def readiness(self, wake: Wake | None = None) -> Readiness:
        """Whether `wake` (or, without one, anything) could be written now. Writes nothing."""

    @abstractmethod
    async def inject(self, wake: Wake) -> Injection:
        """Recheck readiness under the lock, type the message and observe the outcome."""

    @abstractmethod
    async def capture(self) -> tuple[str, ...]:
        """Return the visible lines. Raise `OSError` if the screen is unavailable."""

    @abstractmethod
    async def close(self) -> None:
        """Release resources. The session keeps running."""
