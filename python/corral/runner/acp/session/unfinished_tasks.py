"""Tell the model what has become of the last task in its history.

A task that was stopped or given up after a failure still looks open there, and a model would take
it up with the next message. Its name is stored while it runs, so a kill needs no recovery.

An agent may also go on by itself while the task waits for its retry. That progress is stored too.
"""

import contextlib
from typing import Final, NamedTuple

from corral.core.shapes import as_list
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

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


class Progress(NamedTuple):
    """What the agent has done by itself since a failure. `calls` has a sentence for each."""

    calls: list[str]
    has_replied: bool

    def compose_note(self, *, may_be_quiet: bool) -> str:
        sentences = [PROGRESS, *self.calls]
        if self.has_replied:
            sentences.append(REPLIED)
        if may_be_quiet:
            sentences.append(MAY_END)
        return " ".join(sentences)


def compose_note(channel: Channel, task: str) -> str:
    """Return the note for a prompt of this task, if it follows an unfinished one of another."""
    unfinished = channel.read_record(records.UNFINISHED).get("task")
    return NOTE if unfinished and unfinished != task else ""


def store_task(channel: Channel, task: str) -> None:
    with contextlib.suppress(OSError):  # a full disk costs the note, and not the turn
        channel.write_record(records.UNFINISHED, {"task": task}, flush=False)


def erase_task(channel: Channel) -> None:
    with contextlib.suppress(OSError):
        channel.remove_records(records.UNFINISHED, records.OWN_PROGRESS)


def read_progress(channel: Channel) -> Progress | None:
    record = channel.read_record(records.OWN_PROGRESS)
    if not record:
        return None
    return Progress(list(map(str, as_list(record.get("calls")))), bool(record.get("replied")))


def store_call(channel: Channel, sentence: str) -> None:
    progress = read_progress(channel) or Progress([], has_replied=False)
    _write_progress(channel, progress._replace(calls=[*progress.calls, sentence][-CALLS_MAX:]))


def store_reply(channel: Channel) -> None:
    progress = read_progress(channel) or Progress([], has_replied=False)
    _write_progress(channel, progress._replace(has_replied=True))


def erase_progress(channel: Channel) -> None:
    with contextlib.suppress(OSError):
        channel.remove_records(records.OWN_PROGRESS)


def _write_progress(channel: Channel, progress: Progress) -> None:
    record = {"calls": progress.calls, "replied": progress.has_replied}
    with contextlib.suppress(OSError):
        channel.write_record(records.OWN_PROGRESS, record, flush=False)
