"""Late output: a message from the agent that replies to no inbox entry.

It is stored as a turn of stream epoch 0, which no inbox has. Such a turn starts in `replying` and
needs no acknowledgement, so it reaches the outbox once, as a reply does.
"""

from collections import deque
from pathlib import Path
from typing import Final, NamedTuple

from corral.core.ids import hex_id

EPOCH: Final = 0
SLOT: Final = "late"  # of its outbox entry
POST_SOCKET_VARIABLE: Final = "CORRAL_POST_SOCKET"
POST_PROOF_VARIABLE: Final = "CORRAL_POST_PROOF"  # Codex would hide a name with KEY or TOKEN
POST_KEY_FILE: Final = "post.key"  # in the agent's runtime folder; with it, a post needs proof
WINDOW_S: Final = 3600.0


class Route(NamedTuple):
    """The routing fields of the message that the output follows."""

    sender: bytes | None = None
    channel: bytes | None = None
    thread: bytes | None = None


def turn_id(agent: str, source: str, at_ms: int, number: int) -> str:
    return f"{agent}.{source}.{EPOCH}.{at_ms}-{number}"


def is_turn_id(text: str) -> bool:
    """Whether a turn id is that of late output."""
    parts = text.split(".")  # agent, source, stream epoch and entry
    return len(parts) > 2 and parts[2] == str(EPOCH)


def read_post_key(path: Path) -> str:
    """Return nothing if posts need no proof. Raises `OSError`."""
    try:
        return path.read_text(encoding="ascii")
    except FileNotFoundError:
        return ""


def sign_session(key: str, session: str) -> str:
    """Return the proof with which a process can post to this conversation."""
    return hex_id("cowboy/post-proof/1", session, key)


class RateLimit:
    """At most `count_max` messages in any hour. Times are monotonic seconds."""

    def __init__(self, count_max: int) -> None:
        self._times: deque[float] = deque(maxlen=count_max)

    def record(self, now_s: float) -> None:
        self._times.append(now_s)

    def delay_s(self, now_s: float) -> float:
        """Return how long the next message must wait."""
        full = len(self._times) == self._times.maxlen
        return max(self._times[0] + WINDOW_S - now_s, 0.0) if full else 0.0

    def is_expired(self, now_s: float) -> bool:
        """Whether it has recorded messages, and none of them still counts."""
        return bool(self._times) and self._times[-1] + WINDOW_S <= now_s
