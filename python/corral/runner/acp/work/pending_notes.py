"""Keep the notes about ended work until the session's next prompt, whichever process gets it."""

import contextlib
from typing import Final

from corral.runner.storage import records
from corral.runner.storage.directories import Channel

NOTES_MAX: Final = 16


def store_note(channel: Channel, note: str) -> None:
    """Add a note, and drop the oldest above the limit. Raises `OSError`."""
    notes = [other for other in channel.read_record(records.WORK_NOTES) if other != note]
    notes.append(note)
    channel.write_record(records.WORK_NOTES, notes[-NOTES_MAX:], flush=False)


def take_notes(channel: Channel) -> list[str]:
    notes = channel.read_record(records.WORK_NOTES)
    if notes:
        with contextlib.suppress(OSError):  # the model is then told again
            channel.remove_records(records.WORK_NOTES)
    return notes
