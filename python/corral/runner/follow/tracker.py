"""Find the pull requests to follow in the conversations' journals of pushes.

Each conversation stores the address of its latest request, and how far its journal has been read.
New entries belong to that request. Reading an entry twice changes nothing, so a kill needs no
further care.
"""

import contextlib
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint, register
from corral.core.wire.chats import digest_user
from corral.runner.follow import branch_moves
from corral.runner.follow.record_store import RecordStore
from corral.runner.follow.records import Address, PullRecord, derive_key, parse_address
from corral.runner.forge.conversations import read_home
from corral.runner.forge.records import journal
from corral.runner.forge.records.journal import Entry, Step
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import session_id
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.storage.records import Record
from corral.runner.supervision.launcher import HomeLookup

TRACKED: Final = register(
    "follow.journal.read", "records have a journal's news, and it is unmarked"
)


@dataclass(frozen=True, slots=True)
class _Progress:
    """A conversation's latest request, and how far its push log has been read."""

    source: str = ""
    address: dict[str, Any] = field(default_factory=dict)
    offset: int = 0  # in bytes


_PROGRESS: Final = Record(records.FORGE_REQUEST, _Progress)


class JournalTracker:
    """Finds the pull requests to follow in each conversation's journal.

    An opened pull request gets a stored record, and a push can move its news to the chat that
    pushed. `scope` is the agent and the source of its requests. `on_change` is called with the
    name of a project whose records may have changed.
    """

    def __init__(
        self,
        scope: tuple[str, str],
        plan: AcpPlan,
        store: RecordStore,
        homes: HomeLookup | None,
        on_change: Callable[[str], None],
    ) -> None:
        self._agent, self._source = scope
        self._plan = plan
        self._store = store
        self._homes = homes
        self._on_change = on_change

    def read_address(self, channel: Channel) -> Address | None:
        """Return the chat and sender of the conversation's latest request, or None.

        Only requests from this tracker's source count.
        """
        progress = channel.read_record(_PROGRESS)
        return parse_address(progress.address) if progress.source == self._source else None

    def begin_request(self, channel: Channel, request: PrepareRequest) -> None:
        """Note a new request, whose chat gets the news of pull requests pushed from now on.

        Pushes that are already logged, but unread, still belong to the conversation's previous
        request. Raises `OSError`.
        """
        address = self._build_address(channel, request)
        self._read_journal(channel, self.read_address(channel))
        self._store_progress(channel, address, channel.read_record(_PROGRESS).offset)
        if address.is_from_person:
            self._adopt_records_without_chat(address)

    def catch_up(self, channel: Channel, inferred: Sequence[Entry] = ()) -> None:
        """Update the followed pull requests from the conversation's newly logged pushes.

        `inferred` are entries that the log lacks, but that the forge's state proves.
        """
        with contextlib.suppress(OSError):  # on a full disk, the next call reads the same
            if address := self.read_address(channel):
                self._read_journal(channel, address, inferred)

    def resume_reopened(self, channel: Channel, branch: str, number: int) -> None:
        """Follow a pull request again that the conversation has opened, and now sees open.

        This is for one that was closed so long ago that it has no record.
        """
        address = self.read_address(channel)
        project = channel.read_record(records.PROJECT).get("name", "")
        if address is None or self._list_records(project, branch):
            return
        opening = _find_last(channel, Step.OPENED, branch)
        if opening and opening.url.endswith(f"/{number}"):
            with contextlib.suppress(OSError):  # the next message tries again
                self._revive(project, opening, address)
                self._on_change(project)

    def catch_up_all(self, channels: Path, *, adopts_old_journals: bool) -> None:
        """Update the followed pull requests from all conversations' newly logged pushes.

        The runner does this at its start. A journal of release 0.9 names no source, so only one
        with `adopts_old_journals` reads it.
        """
        for path in channels.glob(f"*.{records.FORGE_JOURNAL}"):
            channel = Channel.of_record(path)
            if channel.has_record(records.FORGE_REQUEST):
                self.catch_up(channel)
            elif adopts_old_journals:
                with contextlib.suppress(OSError):
                    self._read_journal(channel, None)

    def _read_journal(
        self, channel: Channel, address: Address | None, inferred: Sequence[Entry] = ()
    ) -> None:
        """Apply the unread part of a journal to the followed pull requests, and mark it read.

        `address` is the chat and sender of the request that pushed. Without it, release 0.9 has
        written the entries, and what has already happened to their pull requests is not
        reported.
        """
        start = channel.read_record(_PROGRESS).offset
        entries, end = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL), start)
        if not (entries or inferred):
            return
        project = channel.read_record(records.PROJECT).get("name", "")
        is_past = address is None
        address = address or self._recover_address(channel)
        if project in self._plan.forges:
            for entry in (*entries, *inferred):
                if entry.step is Step.OPENED:
                    push = _find_last(channel, Step.PUSHED, entry.branch, end)
                    commit = push.commit if push else ""
                    self._add_record(project, entry, address, is_past=is_past, commit=commit)
                elif entry.step is Step.PUSHED and not is_past:
                    if start and not self._list_records(project, entry.branch):
                        opening = _find_last(channel, Step.OPENED, entry.branch, start)
                        self._revive(project, opening, address)
                    self._record_push(project, entry, address)
            self._on_change(project)
        crashpoint(TRACKED)
        self._store_progress(channel, address, end)

    def _add_record(
        self, project: str, entry: Entry, address: Address, *, is_past: bool, commit: str = ""
    ) -> None:
        """Start to follow the pull request that an `OPENED` entry names, unless it has a record.

        With `is_past`, the state that the first poll finds is not reported. `commit` is the
        conversation's last push to its branch. A closed one is read again, as it may be reopened.
        """
        repository = self._plan.forges[project]["repository"]
        number = journal.PULL_NUMBER.search(entry.url)
        if not number:
            return
        if known := self._store.records.get(derive_key(project, repository, int(number[1]))):
            if known.is_closed and not is_past:
                self._save(replace(known, changed_ms=wall_ms()))
            return
        record = PullRecord(
            project=project,
            repository=repository,
            number=int(number[1]),
            branch=entry.branch,
            url=entry.url,
            address=address,
            changed_ms=wall_ms(),
            own_commit=commit,
            skips_past=is_past,
        )
        self._save(record)

    def _list_records(self, project: str, branch: str) -> list[PullRecord]:
        """Return the stored records of this branch's pull requests."""
        known = self._store.records.values()
        return [record for record in known if (record.project, record.branch) == (project, branch)]

    def _revive(self, project: str, opening: Entry | None, address: Address) -> None:
        """Follow an ended pull request again, because a person's request has used its branch.

        Somebody may have reopened it. If not, the first poll causes no event.
        """
        if opening and address.is_from_person:
            self._add_record(project, opening, address, is_past=True)

    def _record_push(self, project: str, push: Entry, address: Address) -> None:
        """Mark the branch's pull requests as changed by a push of the request at `address`.

        A person's new request takes them over: their events go to its chat, and their count of
        follow-up turns starts again.
        """
        for record in self._list_records(project, push.branch):
            pushed = replace(branch_moves.record_push(record, push.commit), changed_ms=wall_ms())
            if address.is_from_person and not is_same_task(address, record.address):
                pushed = replace(
                    pushed,
                    address=address,
                    is_announced=False,
                    has_lost_access=False,
                    turn_count=0,
                    held_until_ms=0,  # an earlier task's hold can be left over, as after `!new`
                    held_by="",
                )
            self._save(pushed)

    def _adopt_records_without_chat(self, address: Address) -> None:
        """Give this chat the pull requests of its home directory that have no chat yet.

        Release 0.9 did not always record which chat had opened a pull request.
        """
        for record in list(self._store.records.values()):
            if not record.address.channel and record.address.home == address.home:
                # Turns start only in a personal home: in a group, somebody else may have opened it.
                adopted = replace(address, task="", is_from_person=bool(address.audience))
                self._save(replace(record, address=adopted))
                self._on_change(record.project)

    def _save(self, record: PullRecord) -> None:
        """Store the record. While its project is not followed, its changes are not reported."""
        if is_followed(self._plan, record.project):
            self._store.announce(record)
        else:
            self._store.save(replace(record, skips_past=True))

    def _store_progress(self, channel: Channel, address: Address, offset: int) -> None:
        """Store the conversation's latest request, and how far its journal has been read."""
        progress = _Progress(self._source, address.to_json(), offset)
        channel.create()  # and its parent
        channel.write_record(_PROGRESS, progress, flush=True)

    def _build_address(self, channel: Channel, request: PrepareRequest) -> Address:
        """Return the chat and sender that get the news of this request's pull requests."""
        chat = request.origin
        sender = os.fsdecode(request.sender or b"")
        is_automatic = chat.unprompted or chat.one_off or bool(chat.webhook)
        is_reply = channel.has_record(records.FOLLOW_UP) and not (chat.unprompted or chat.pull)
        if is_reply or chat.issue:  # a person has handed an issue over, if only by a label
            is_automatic = False
        return Address(
            home=read_home(channel),
            session=request.session,
            channel=os.fsdecode(request.channel or b""),
            thread=os.fsdecode(request.thread or b""),
            sender=sender,
            task=chat.task,
            client=chat.client,
            room=chat.room,
            is_from_person=bool(sender) and not is_automatic,
            audience=self._list_audience(channel, sender, chat.people),
        )

    def _recover_address(self, channel: Channel) -> Address:
        """Reconstruct the chat and sender of a conversation of release 0.9, which stored none.

        A conversation that can be handed off has a record of its first message, which names the
        chat. For any other, only the home is known.
        """
        chat = channel.read_record(Record(records.CHAT, dict[str, Any]))
        name = str(chat.get("channel", ""))
        address = Address(read_home(channel))
        if chat.get("session") != session_id(self._agent, self._source, os.fsencode(name)):
            return address
        sender = str(chat.get("owner", ""))
        audience = self._list_audience(channel, sender, ())
        return replace(
            address,
            session=chat["session"],
            channel=name,
            sender=sender,
            is_from_person=bool(audience and chat.get("place")),
            audience=audience,
        )

    def _list_audience(
        self, channel: Channel, sender: str, people: Sequence[str]
    ) -> tuple[str, ...]:
        """Return digests of the users who may see the news of one person's pull requests.

        The result is empty unless the conversation runs in a personal home directory, because no
        other has such a limit.
        """
        if self._homes is None or not self._homes.is_personal(channel):
            return ()
        users = (sender, *self._homes.plan.agents)
        return tuple(dict.fromkeys([*people, *map(digest_user, users)]))


def is_followed(plan: AcpPlan, project: str) -> bool:
    """Whether the project's pull requests are followed.

    Besides the project's setting, the agent must be allowed to post between requests (late
    output), because the news travels that way.
    """
    settings = plan.projects.get(project)
    return bool(plan.late_output and settings and settings["follow"] != "off")


def is_same_task(first: Address, second: Address) -> bool:
    """Whether two addresses belong to the same request, or to retries of it."""
    if first.task:
        return first.task == second.task
    return first == second


def _find_last(channel: Channel, step: Step, branch: str, end: int = 0) -> Entry | None:
    """Return the journal's last entry of this step for the branch, if any.

    With `end`, only entries before that byte offset count.
    """
    entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL), 0, end)
    matching = [entry for entry in entries if entry.step is step and entry.branch == branch]
    return matching[-1] if matching else None
