"""Expire what conversations leave on disk: uploads, lists of calls, and a one-off's records.

Runners and sources can share the channels' directory, so each source lists its own conversations.
One is listed from its first request until nothing of it is left to expire.
"""

import asyncio
import contextlib
import json
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from corral.core import codec, logs
from corral.core.clock import wall_ms
from corral.runner.acp.tools.schedule_tool import ScheduleTool
from corral.runner.acp.work import interruptions
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import session_id
from corral.runner.protocol.plan import session_uuid
from corral.runner.storage import records, uploads
from corral.runner.storage.directories import (
    DRAFT,
    RETENTION_S,
    UPLOAD_DRAFT,
    Channel,
    write_durably,
)
from corral.runner.supervision.launcher import HomeLookup

SWEEP_INTERVAL_S = 3600.0
SOURCE_MAX_BYTES = 1024 * 1024 * 1024  # of uploads

_log = logs.get("cowboy.runner")


@dataclass(frozen=True, slots=True)
class _Entry:
    session: str
    lineage: str  # its first session
    started_ms: int  # of the latest process
    one_off: bool
    replaced: bool = False  # by `!new`


class Retention:
    """The expiry of one source's files.

    `is_open` says whether a channel may have a process, and `is_busy` whether that has work.
    """

    def __init__(
        self,
        agent: str,
        source: str,
        channels: Path,
        is_open: Callable[[Channel], bool],
        is_busy: Callable[[Channel], bool],
        homes: HomeLookup | None = None,
    ) -> None:
        self.on_sweep: Callable[[], None] = lambda: None
        self._homes = homes
        self._agent = agent
        self._channels = channels
        self._directory = channels / f"retention-{agent}" / source
        self._is_open = is_open
        self._is_busy = is_busy
        self._entries: dict[str, _Entry] = {}  # by session
        with contextlib.suppress(OSError):
            for path in list(self._directory.iterdir()):
                self._load(path)

    def register(self, channel: Channel, request: PrepareRequest) -> None:
        """List the request's conversation. A new one ends the others of its lineage."""
        chat = request.origin
        known = self._entries.get(request.session)
        if known is not None:
            started_ms = known.started_ms if self._is_open(channel) else wall_ms()
            one_off = known.one_off and chat.one_off
            self._store(replace(known, started_ms=started_ms, one_off=one_off))
            return
        is_new = not channel.has_record(records.SESSION)
        lineage = request.session
        if chat.lineage:
            lineage = session_id(self._agent, request.source, chat.lineage.encode())
        # A request of an ended conversation names the lineage too, and can arrive late.
        if is_new and lineage != request.session:
            for other in list(self._entries.values()):
                if lineage in (other.lineage, other.session):
                    self._store(replace(other, replaced=True))
                    self.expire(other.session)
        # An issue task's journal must outlast its pull request, and a reply can continue it.
        one_off = is_new and chat.one_off and chat.issue is None
        self._store(_Entry(request.session, lineage, started_ms=wall_ms(), one_off=one_off))

    def is_one_off(self, channel: Channel) -> bool:
        """Whether a listed conversation has had only requests that expect no successor."""
        name = channel.directory.name
        entries = self._entries.values()
        return any(entry.one_off and session_uuid(entry.session) == name for entry in entries)

    async def keep_sweeping(self) -> None:
        while True:
            self.on_sweep()
            await self.sweep()
            await asyncio.sleep(SWEEP_INTERVAL_S)

    async def sweep(self) -> None:
        """Expire every conversation's files. Those that started last get the space."""
        free_bytes = SOURCE_MAX_BYTES
        newest_first = sorted(self._entries.values(), key=lambda entry: -entry.started_ms)
        for entry in newest_first:
            free_bytes -= self.expire(entry.session, free_bytes)
            await asyncio.sleep(0)

    def expire(self, session: str, max_bytes: int = SOURCE_MAX_BYTES) -> int:
        """Delete what is due, and return the size of the uploads. Skip a busy conversation."""
        entry = self._entries.get(session)
        channel = Channel(self._channels, session)
        if entry is None or self._is_busy(channel):
            return 0
        files = uploads.Uploads(channel)
        lists = interruptions.Interruptions(channel)
        if entry.replaced:
            files.clear()
            lists.erase()
        lists.load()  # erases the expired ones
        size = files.trim(max_bytes)
        if not self._is_open(channel):
            with contextlib.suppress(OSError):  # the next sweep tries again
                self._drop_if_done(entry, channel)
        return size

    def _drop_if_done(self, entry: _Entry, channel: Channel) -> None:
        """Unlist a conversation that has nothing left to expire. A one-off loses its records."""
        channel.remove_records(DRAFT, UPLOAD_DRAFT)
        if channel.read_record(uploads.RECORD) or channel.has_record(records.INTERRUPTED):
            return
        if entry.one_off:
            if wall_ms() < entry.started_ms + RETENTION_S * 1000:  # a held turn may be resumed
                return
            if self._homes:
                self._homes.remove_own(channel)
            channel.remove_all_records()
            if not channel.directory.is_symlink():
                spool = ScheduleTool(channel, is_sandboxed=True)
                spool.discard()
                spool.close()
        uploads.Uploads(channel).remove_empty_directories()
        self._locate(entry).unlink(missing_ok=True)
        del self._entries[entry.session]

    def _load(self, path: Path) -> None:
        """Read an entry. Delete one that is damaged, or that a kill left half written."""
        entry = codec.convert_or_none(codec.parse(path.read_bytes()), _Entry)
        if entry and path.suffix == ".json":
            self._entries[entry.session] = entry
        else:
            path.unlink()

    def _store(self, entry: _Entry) -> None:
        if entry == self._entries.get(entry.session):
            return
        self._entries[entry.session] = entry
        try:
            write_durably(self._locate(entry), json.dumps(asdict(entry)).encode())
        except OSError as error:
            _log.warning("retention_not_stored", error=error.strerror)
            with contextlib.suppress(OSError):  # it may call a continued conversation a one-off
                self._locate(entry).unlink()

    def _locate(self, entry: _Entry) -> Path:
        return self._directory / f"{session_uuid(entry.session)}.json"
