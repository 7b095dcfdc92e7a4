"""Learn from each conversation's journal which pull requests it has opened or pushed.

A conversation stores the address of its latest request, and how far its journal has been read.
Reading a part again changes nothing, so a kill needs no further care.
"""

import contextlib
import os
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint, register
from corral.core.wire.chats import digest_user
from corral.runner.follow.records import Address, Followed, derive_key, parse_address
from corral.runner.follow.shelf import Shelf
from corral.runner.forge import journal
from corral.runner.forge.conversations import read_home
from corral.runner.forge.journal import Entry, Step
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import session_id
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.supervision.launcher import HomeLookup

TRACKED: Final = register(
    "follow.journal.read", "records have a journal's news, and it is unmarked"
)
_NUMBER: Final = re.compile(r"/([1-9][0-9]{0,8})\Z")


class Tracker:
    """The way from one source's journals to its records. `on_change` gets a project's name."""

    def __init__(
        self,
        scope: tuple[str, str],
        plan: AcpPlan,
        shelf: Shelf,
        homes: HomeLookup | None,
        on_change: Callable[[str], None],
    ) -> None:
        self._agent, self._source = scope
        self._plan = plan
        self._shelf = shelf
        self._homes = homes
        self._on_change = on_change

    def read_address(self, channel: Channel) -> Address | None:
        """Return that of the conversation's latest request, if it is one of this source."""
        fields = channel.read_record(records.FORGE_REQUEST)
        if fields.get("source") != self._source or not fields.get("address"):
            return None
        try:
            return parse_address(fields["address"])
        except TypeError:
            return None

    def begin_request(self, channel: Channel, request: PrepareRequest) -> None:
        """From now on, the conversation's pushes are this request's. Raises `OSError`."""
        address = self._build_address(channel, request)
        self._read_journal(channel, self.read_address(channel))
        self._store_progress(channel, address, _read_offset(channel))
        if address.is_persons:
            self._adopt_orphans(address)

    def catch_up(self, channel: Channel, found: Sequence[Entry] = ()) -> None:
        """Read what is new. `found` are results that only the server knows of."""
        with contextlib.suppress(OSError):  # on a full disk, the next call reads the same
            if address := self.read_address(channel):
                self._read_journal(channel, address, found)

    def catch_up_all(self, channels: Path, *, adopts: bool) -> None:
        """One of an agent's sources `adopts` the journals of release 0.9, which name none."""
        for path in channels.glob(f"*.{records.FORGE_JOURNAL}"):
            channel = Channel.of_record(path)
            if channel.has_record(records.FORGE_REQUEST):
                self.catch_up(channel)
            elif adopts:
                with contextlib.suppress(OSError):
                    self._read_journal(channel, None)

    def _read_journal(
        self, channel: Channel, address: Address | None, found: Sequence[Entry] = ()
    ) -> None:
        """Without an address, release 0.9 has written the entries."""
        start = _read_offset(channel)
        entries, end = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL), start)
        if not (entries or found):
            return
        project = str(channel.read_record(records.PROJECT).get("name"))
        is_past = address is None
        address = address or self._recall_address(channel)
        if project in self._plan.forges:
            for entry in (*entries, *found):
                if entry.step is Step.OPENED:
                    self._add_record(project, entry, address, is_past=is_past)
                elif entry.step is Step.PUSHED and not is_past:
                    if start and not self._list_records(project, entry.branch):
                        self._revive(project, _find_opening(channel, entry.branch, start), address)
                    self._note_push(project, entry.branch, address)
            self._on_change(project)
        crashpoint(TRACKED)
        self._store_progress(channel, address, end)

    def _add_record(self, project: str, entry: Entry, address: Address, *, is_past: bool) -> None:
        repository = self._plan.forges[project]["repository"]
        number = _NUMBER.search(entry.url)
        if not number or derive_key(project, repository, int(number[1])) in self._shelf.records:
            return
        record = Followed(
            project=project,
            repository=repository,
            number=int(number[1]),
            branch=entry.branch,
            url=entry.url,
            address=address,
            changed_ms=wall_ms(),
            skips_past=is_past,
        )
        self._store(record)

    def _list_records(self, project: str, branch: str) -> list[Followed]:
        known = self._shelf.records.values()
        return [record for record in known if (record.project, record.branch) == (project, branch)]

    def _revive(self, project: str, opening: Entry | None, address: Address) -> None:
        """Somebody may have reopened it. If not, its first reading drops it without an event."""
        if opening and address.is_persons:
            self._add_record(project, opening, address, is_past=True)

    def _note_push(self, project: str, branch: str, address: Address) -> None:
        """A person's new request takes the pull request over, and it may have turns again."""
        for record in self._list_records(project, branch):
            pushed = record._replace(changed_ms=wall_ms())
            if address.is_persons and not is_same_task(address, record.address):
                pushed = pushed._replace(address=address, is_announced=False, turn_count=0)
                pushed = pushed._replace(held_until_ms=0, held_by="")  # as after `!new`
                pushed = pushed._replace(has_lost_access=False)
            self._store(pushed)

    def _adopt_orphans(self, address: Address) -> None:
        """Give a chat those pull requests of its home whose own chat 0.9 has not recorded."""
        for record in list(self._shelf.records.values()):
            if not record.address.channel and record.address.home == address.home:
                # In a group, somebody else may have made it.
                adopted = address._replace(task="", is_persons=bool(address.audience))
                self._store(record._replace(address=adopted))
                self._on_change(record.project)

    def _store(self, record: Followed) -> None:
        if is_followed(self._plan, record.project):
            self._shelf.announce(record)
        else:
            self._shelf.save(record._replace(skips_past=True))

    def _store_progress(self, channel: Channel, address: Address, offset: int) -> None:
        fields = {"source": self._source, "address": address._asdict(), "offset": offset}
        channel.create()  # and its parent
        channel.write_record(records.FORGE_REQUEST, fields, flush=True)

    def _build_address(self, channel: Channel, request: PrepareRequest) -> Address:
        chat = request.origin
        sender = os.fsdecode(request.sender or b"")
        is_automatic = chat.unprompted or chat.one_off or chat.webhook
        return Address(
            home=read_home(channel),
            session=request.session,
            channel=os.fsdecode(request.channel or b""),
            thread=os.fsdecode(request.thread or b""),
            sender=sender,
            task=chat.task,
            client=chat.client,
            room=chat.room,
            is_persons=bool(sender) and not is_automatic,
            audience=self._list_audience(channel, sender, chat.people),
        )

    def _recall_address(self, channel: Channel) -> Address:
        """A conversation that can be handed off has a record of its first message."""
        chat = channel.read_record(records.CHAT)
        name = str(chat.get("channel", ""))
        address = Address(read_home(channel))
        if chat.get("session") != session_id(self._agent, self._source, os.fsencode(name)):
            return address
        sender = str(chat.get("owner", ""))
        audience = self._list_audience(channel, sender, ())
        return address._replace(
            session=chat["session"],
            channel=name,
            sender=sender,
            is_persons=bool(audience and chat.get("place")),
            audience=audience,
        )

    def _list_audience(
        self, channel: Channel, sender: str, people: Sequence[str]
    ) -> tuple[str, ...]:
        if self._homes is None or not self._homes.is_personal(channel):
            return ()
        users = (sender, *self._homes.plan.agents)
        return tuple(dict.fromkeys([*people, *map(digest_user, users)]))


def is_followed(plan: AcpPlan, project: str) -> bool:
    """Events travel as late output."""
    settings = plan.projects.get(project)
    return bool(plan.late_output and settings and settings["follow"] != "off")


def is_same_task(first: Address, second: Address) -> bool:
    if first.task:
        return first.task == second.task
    return first == second


def _find_opening(channel: Channel, branch: str, end: int) -> Entry | None:
    entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL), 0, end)
    openings = [entry for entry in entries if entry.step is Step.OPENED and entry.branch == branch]
    return openings[-1] if openings else None


def _read_offset(channel: Channel) -> int:
    offset = channel.read_record(records.FORGE_REQUEST).get("offset")
    return offset if isinstance(offset, int) else 0
