"""Keep a failed turn's notes for its automatic retry, because the notice of a wait omits them."""

import contextlib

from corral.core.shapes import as_list
from corral.runner.storage import records
from corral.runner.storage.directories import Channel


def store_notes(channel: Channel, text: bytes, settings_reply: str) -> None:
    """The retry makes its settings again, perhaps with another result."""
    notes = text.decode(errors="replace").replace(settings_reply, "", 1)
    if paragraphs := list(filter(None, notes.split("\n\n"))):
        with contextlib.suppress(OSError):
            channel.write_record(records.RETRY_NOTES, {"notes": paragraphs}, flush=False)


def take_notes(channel: Channel) -> list[str]:
    notes = as_list(channel.read_record(records.RETRY_NOTES).get("notes"))
    if notes:
        with contextlib.suppress(OSError):
            channel.remove_records(records.RETRY_NOTES)
    return list(map(str, notes))
