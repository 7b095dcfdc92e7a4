"""Keep the runner's notes for a chat until a reply has them.

The notice of a wait omits them, so the automatic retry brings them. After a kill they are `unseen`,
and any next reply does.
"""

import contextlib

from corral.runner.acp.output.transcript import Transcript
from corral.runner.storage import records
from corral.runner.storage.directories import Channel


def store_notes(channel: Channel, text: bytes, settings_reply: str) -> None:
    _write(channel, "notes", text, settings_reply)


def store_unseen(channel: Channel, transcript: Transcript) -> None:
    """Call it before a prompt is sent."""
    if not transcript.has_answer:  # otherwise it continues a turn that has shown them
        _write(channel, "unseen", transcript.read_notes(), transcript.settings_reply)


def read_notes(channel: Channel, *, is_retry: bool) -> list[str]:
    record = channel.read_record(records.RETRY_NOTES)
    notes = record.get("unseen", [])
    if is_retry:
        notes += record.get("notes", [])
    return notes


class ShownNotes:
    """The channels whose notes are in a result, which a kill loses until the daemon commits it."""

    def __init__(self) -> None:
        self._channels: dict[str, Channel] = {}  # by turn

    def add(self, turn: str, channel: Channel) -> None:
        if channel.has_record(records.RETRY_NOTES):
            self._channels[turn] = channel

    def erase_turn(self, turn: str) -> None:
        """Call it once the turn's result is committed."""
        if channel := self._channels.pop(turn, None):
            with contextlib.suppress(OSError):
                channel.remove_records(records.RETRY_NOTES)

    def erase_channel(self, channel: Channel) -> None:
        """Call it before a channel's next turn, which also proves that commit."""
        for turn, shown in list(self._channels.items()):
            if shown.session == channel.session:
                self.erase_turn(turn)


def _write(channel: Channel, key: str, text: bytes, settings_reply: str) -> None:
    """A retry makes its settings again, perhaps with another result."""
    notes = text.decode(errors="replace").replace(settings_reply, "", 1)
    if paragraphs := list(filter(None, notes.split("\n\n"))):
        with contextlib.suppress(OSError):
            channel.write_record(records.RETRY_NOTES, {key: paragraphs}, flush=False)
