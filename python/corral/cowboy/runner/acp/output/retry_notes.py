"""Keep a failed turn's notes for its automatic retry, because the notice of a wait omits them."""

import contextlib

from corral.cowboy.runner.directories import Channel
from corral.cowboy.shapes import as_list

RECORD = "retry-notes"


def store_notes(channel: Channel, text: bytes) -> None:
    if text:
        paragraphs = list(dict.fromkeys(text.decode(errors="replace").split("\n\n")))
        with contextlib.suppress(OSError):
            channel.write_record(RECORD, {"notes": paragraphs}, flush=False)


def take_notes(channel: Channel) -> list[str]:
    notes = as_list(channel.read_record(RECORD).get("notes"))
    if notes:
        with contextlib.suppress(OSError):
            channel.remove_records(RECORD)
    return list(map(str, notes))
