"""Tell the model what has become of the last task in its history.

A task that was stopped or given up after a failure still looks open there, and a model would take
it up with the next message. Its name is stored while it runs, so a kill needs no recovery.

An agent may also go on by itself while the task waits for its retry. That progress is stored too.
"""

import contextlib
from dataclasses import dataclass, replace
from typing import Final

from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.storage.records import Record

CALLS_MAX: Final = 32
NOTE = (
    "Note from the chat system: the previous request has failed or was stopped. "
    "Do not continue it, unless the next message asks for that."
)
PROGRESS: Final = (
    "Note from the chat system: the next message is sent again, because an attempt at it had "
    "failed. Since then you have worked in turns of your own, so check what is left, and repeat no "
    "finished step."
)
REPLIED: Final = "The chat has shown what you wrote in those turns."
MAY_END: Final = f"If that has answered the message in full, reply only {QUIET_REPLY}."


@dataclass(frozen=True, slots=True)
class Progress:
    """What the agent has done by itself since a failure. `calls` has a sentence for each."""

    calls: list[str]
    replied: bool

    def compose_note(self, *, may_be_quiet: bool) -> str:
        sentences = [PROGRESS, *self.calls]
        if self.replied:
            sentences.append(REPLIED)
        if may_be_quiet:
            sentences.append(MAY_END)
        return " ".join(sentences)


_PROGRESS: Final = Record(records.OWN_PROGRESS, Progress)


def compose_note(channel: Channel, task: str) -> str:
    """Return the note for a prompt of this task, if it follows an unfinished one of another."""
    unfinished = channel.read_record(records.UNFINISHED)
    return NOTE if unfinished and unfinished != task else ""


def store_task(channel: Channel, task: str) -> None:
    with contextlib.suppress(OSError):  # a full disk costs the note, and not the turn
        channel.write_record(records.UNFINISHED, task, flush=False)


def erase_task(channel: Channel) -> None:
    with contextlib.suppress(OSError):
        channel.remove_records(records.UNFINISHED, records.OWN_PROGRESS)


def read_progress(channel: Channel) -> Progress | None:
    return channel.find_record(_PROGRESS)


def store_call(channel: Channel, sentence: str) -> None:
    progress = read_progress(channel) or Progress([], replied=False)
    _write_progress(channel, replace(progress, calls=[*progress.calls, sentence][-CALLS_MAX:]))


def store_reply(channel: Channel) -> None:
    progress = read_progress(channel) or Progress([], replied=False)
    _write_progress(channel, replace(progress, replied=True))


def erase_progress(channel: Channel) -> None:
    with contextlib.suppress(OSError):
        channel.remove_records(records.OWN_PROGRESS)


def _write_progress(channel: Channel, progress: Progress) -> None:
    with contextlib.suppress(OSError):
        channel.write_record(_PROGRESS, progress, flush=False)
