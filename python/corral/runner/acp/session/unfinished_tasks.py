"""Tell the model that the last task in its history is no longer asked for.

A task that was stopped or given up after a failure still looks open there, and a model would take
it up with the next message. Its name is stored while it runs, so a kill needs no recovery.
"""

import contextlib

from corral.runner.storage import records
from corral.runner.storage.directories import Channel

NOTE = (
    "Note from the chat system: the previous request has failed or was stopped. "
    "Do not continue it, unless the next message asks for that."
)


def compose_note(channel: Channel, task: str) -> str:
    """Return the note for a prompt of this task, if it follows an unfinished one of another."""
    unfinished = channel.read_record(records.UNFINISHED).get("task")
    return NOTE if unfinished and unfinished != task else ""


def store_task(channel: Channel, task: str) -> None:
    with contextlib.suppress(OSError):  # a full disk costs the note, and not the turn
        channel.write_record(records.UNFINISHED, {"task": task}, flush=False)


def erase_task(channel: Channel) -> None:
    with contextlib.suppress(OSError):
        channel.remove_records(records.UNFINISHED)
