"""Mark the sessions that a terminal has had. A chat continues only a fork of those.

So the chat is the only writer of its session, even if a terminal's process lives on.
"""

from typing import Final

from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.vendors.session_files import Visit

FROM_TERMINAL: Final = "from_terminal"  # in `choices`: the session's own mode is not trusted
TERMINAL_FOLDER: Final = "terminal_folder"  # likewise, if that is below the chat's folder

_JOINED: Final = (
    "This conversation was continued in a terminal, and has those turns too. "
    "What is said there from now on stays there; `corral handoff` brings it here."
)
_PARTED: Final = (
    "This conversation was also continued in a terminal. The chat keeps its own turns, "
    "and lacks the terminal's. To switch to those, run `corral handoff` there."
)
_MAY_BE_LOST: Final = (
    "This conversation was also open in a terminal, so the agent may have forgotten what was said "
    "here since that was opened. Reply to a message to show it to the agent again. "
    "To prevent this, open a chat's conversation only with `corral resume`."
)


def mark_lent(channel: Channel) -> None:
    """Record that a terminal gets the channel's session. Raises `OSError`."""
    distrust_mode(channel)
    channel.write_record(records.LENT, channel.session_id() or "", flush=True)
    reset_cost(channel)


def distrust_mode(channel: Channel) -> None:
    choices = channel.read_record(records.CHOICES) | {FROM_TERMINAL: "yes"}
    channel.write_record(records.CHOICES, choices, flush=True)


def reset_cost(channel: Channel) -> None:
    usage = channel.read_record(records.USAGE) | {
        "amount": 0,
        "start": 0,
    }  # a fork counts from zero
    channel.write_record(records.USAGE, usage, flush=False)


def is_lent(channel: Channel, session_id: str) -> bool:
    return channel.find_record(records.LENT) == session_id


def describe_visit(visit: Visit, *, has_own_turns: bool) -> str:
    """Return what the chat must be told, if anything."""
    if not has_own_turns:
        return _MAY_BE_LOST
    if not visit.has_turns:
        return ""
    return _PARTED if visit.own_reply else _JOINED
