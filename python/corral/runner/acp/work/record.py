"""Keep on disk what the next process of a conversation must know about this one's work."""

from collections.abc import Sequence

from corral.core import logs
from corral.runner.acp.machine.items import Item, ReportedItem
from corral.runner.acp.work.descriptions import describe_lost
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

LOST = (
    "Note from the chat system: this background work was stopped, and will not report. Check what "
    "it has done before you rely on it, and do not start it again unasked. {work}"
)
SCHEDULES = "For later or regular work, use the chat's schedule tool, or suggest `!schedule`."
NO_TIMERS = f"Note from the chat system: your timers do not fire in this conversation. {SCHEDULES}"

_log = logs.get("cowboy.runner")


class WorkRecord:
    """The record of the work that a kill would end. It is written while that work runs.

    Nothing outside the agent can delete a timer that its session has stored. Once such a timer has
    been cut short, the session's later processes therefore run without timers.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._stored: records.Work = {}
        self._loaded: records.Work = {}  # as the previous process has left it

    @property
    def are_timers_off(self) -> bool:
        return bool(self._loaded.get("timers"))

    def load(self) -> list[str]:
        """Call it before a process starts. Return the notes for its model."""
        self._stored = self._channel.read_record(records.WORK)
        self._loaded = self._stored
        notes = []
        if lost := self._stored.get("lost"):
            notes.append(LOST.format(work=lost))
        if self.are_timers_off:
            notes.append(NO_TIMERS)
        return notes

    def store(self, items: Sequence[Item]) -> None:
        record: records.Work = {}
        if lost := describe_lost(items):
            record["lost"] = lost
        signs = [item.sign for item in items if isinstance(item, ReportedItem)]
        if self.are_timers_off or any(sign.is_stored for sign in signs):
            record["timers"] = True
        if record == self._stored:
            return
        try:
            if record:
                self._channel.write_record(records.WORK, record, flush=True)
            else:
                self._channel.remove_records(records.WORK)
            self._stored = record
        except OSError as error:
            _log.warning("work_list_not_stored", error=error.strerror)
