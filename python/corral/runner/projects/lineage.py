"""The records of a lineage: the conversations that replace each other through `!new`.

Its clones are named after its first conversation, so a hand-over changes no path. Build tools and
linked worktrees store absolute paths. One conversation at a time holds each clone.
"""

from dataclasses import dataclass, replace

from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import BRANCH_PREFIX, decode_branch, encode_branch, session_id
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.storage.records import Record


@dataclass(frozen=True, slots=True)
class Holding:
    """`news` is the work that the holder inherited, until its agent has been told."""

    holder: str
    branch: str
    news: str = ""


def find_first_session(agent: str, channel: Channel, request: PrepareRequest) -> str:
    """Return the session that began the channel's lineage, or nothing if it began with this one."""
    if channel.has_record(records.LINEAGE) or channel.has_record(records.PROJECT):
        return _read_first(channel)  # a session's directory never changes
    named = request.origin.lineage
    if not named:
        return ""
    session = session_id(agent, request.source, named.encode())
    # A producer may know only the later part of a lineage.
    return _read_first(Channel(channel.directory.parent, session)) or session


class Lineage:
    """One conversation's view of its lineage. Methods that write raise `OSError`."""

    def __init__(self, channel: Channel, first_session: str) -> None:
        self._channel = channel
        self._first_session = first_session
        self._first = Channel(channel.directory.parent, first_session) if first_session else channel
        self.id = self._first.directory.name

    def join(self, project_record: records.Project) -> None:
        """Store that the conversation belongs to the lineage, and where it works now."""
        if self._first_session:
            self._channel.write_record(records.LINEAGE, self._first_session, flush=True)
            self._first.write_record(records.LATEST_PROJECT, project_record, flush=True)

    def read_latest_project(self) -> records.Project:
        return self._first.read_record(records.LATEST_PROJECT) or self._first.read_record(
            records.PROJECT
        )

    def read_holding(self, project: str) -> Holding:
        """Without a record, the first conversation holds the clone."""
        stored = self._first.find_record(Record(records.name_holding(project), Holding))
        if stored is None:
            return Holding(self.id, name_branch(self._first))
        return replace(stored, branch=decode_branch(stored.branch))

    def write_holding(self, project: str, holding: Holding) -> None:
        self._channel.create()  # and its parent
        stored = replace(holding, branch=encode_branch(holding.branch))
        self._first.write_record(Record(records.name_holding(project), Holding), stored, flush=True)

    def read_merge[State](self, project: str, kind: type[State]) -> State:
        return self._first.read_record(Record(records.name_merge(project), kind))

    def write_merge(self, project: str, state: object) -> None:
        self._first.write_record(Record(records.name_merge(project), object), state, flush=True)

    def remove_merge(self, project: str) -> None:
        self._first.remove_records(records.name_merge(project))


def read_lineage(channel: Channel) -> Lineage:
    """Return the lineage of a conversation that has entered a project."""
    return Lineage(channel, _read_first(channel))


def name_branch(channel: Channel) -> str:
    return BRANCH_PREFIX + channel.directory.name[:8]


def _read_first(channel: Channel) -> str:
    return channel.read_record(records.LINEAGE)
