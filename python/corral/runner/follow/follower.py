"""Follow one source's pull requests: track its conversations, poll, and admit follow-up turns."""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from corral.core.clock import wall_ms
from corral.core.diagnosis.findings import Finding
from corral.core.wire.pulls import Entry
from corral.runner.follow import news, overview, texts, tracker, turns
from corral.runner.follow.allowance import Allowances
from corral.runner.follow.poller import Means, Poller
from corral.runner.follow.records import Followed
from corral.runner.follow.shelf import Shelf
from corral.runner.follow.tracker import Tracker
from corral.runner.follow.turns import Verdict
from corral.runner.forge import conversations, journal, push_texts, sightings
from corral.runner.forge.journal import Step
from corral.runner.projects.git import Git
from corral.runner.protocol.messages import REPLY_OUTCOMES, PrepareRequest, RunOutcome, RunResult
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.storage.spool import Spool
from corral.runner.tasks import report_errors

RETRY_WAIT_MS: Final = 3_600_000  # after which a retry no longer starts
RESET_WAIT_MAX_MS: Final = 6 * 3_600_000  # no retry waits longer for a limit's end
SIGHTING_FRESH_MS: Final = 75_000  # `cowboy pr wait` polls more often
SHOWN_MAX: Final = 5000


class Worker(NamedTuple):
    """A conversation that is not idle. Unless it `has_turn`, only background work goes on."""

    channel: Channel
    project: str
    has_turn: bool
    read_branch: Callable[[], Awaitable[str]]


class Follower:
    """The followed pull requests of one source. No failure here fails a person's request."""

    def __init__(
        self,
        scope: tuple[str, str],
        plan: AcpPlan,
        channels: Path,
        git: Git,
        spool: Spool,
        list_workers: Callable[[], Iterable[Worker]],
    ) -> None:
        agent, source = scope
        self._channels = channels
        self._list_workers = list_workers
        directory = channels / f"pulls-{agent}"
        self._shelf = Shelf(directory / source, spool)
        self._tracker = Tracker(scope, plan, self._shelf, git.homes, self._poke)
        means = Means(
            plan=plan,
            git=git,
            shelf=self._shelf,
            allowances=Allowances(directory),
            homes=conversations.locate_homes(agent, channels),
            is_worked_on=self._is_worked_on,
            is_touched=partial(self._is_worked_on, asks_git=False),
        )
        names = [name for name in plan.forges if tracker.is_followed(plan, name)]
        self._pollers = {name: Poller(name, means) for name in names}
        self._tasks: list[asyncio.Task[None]] = []
        self._in_commands: set[Path] = set()  # conversations whose next reply is not the model's

    def start(self) -> None:
        """Call it once the spool has started."""
        self._shelf.resume()
        self._tracker.catch_up_all(self._channels, adopts=bool(self._pollers))
        for record in list(self._shelf.records.values()):
            if record.project not in self._pollers and not record.skips_past:
                self._save(record._replace(skips_past=True))
        for poller in self._pollers.values():
            self._tasks.append(report_errors(asyncio.create_task(poller.keep_polling())))

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def list_faults(self) -> list[Finding]:
        return [fault for poller in self._pollers.values() for fault in poller.list_faults()]

    def is_followed(self, project: str, branch: str) -> bool:
        poller = self._pollers.get(project)
        return poller is not None and any(one.branch == branch for one in poller.list_records())

    # ------------------------------------------------------------ requests

    def admit_turn(self, channel: Channel, request: PrepareRequest) -> str | None:
        """Prepare a follow-up's conversation, and return its home. None if nothing may run there.

        Raises `OSError`.
        """
        record = self._shelf.records.get(request.origin.pull)
        if record is None or not turns.is_from_its_chat(record, request):
            return None
        turns.prepare_conversation(channel, record)
        return record.address.home

    async def begin_request(self, channel: Channel, request: PrepareRequest) -> Verdict:
        chat = request.origin
        if not (request.order.text or request.files):
            self._in_commands.add(channel.directory)
        else:
            self._in_commands.discard(channel.directory)
            self.release_holds(chat.task)
            if earlier := self._tracker.read_address(channel):  # this request replaces its retry
                self.release_holds(earlier.task)
            with contextlib.suppress(OSError):  # on a full disk, the proxy refuses every push
                self._tracker.begin_request(channel, request)
                if not (chat.retry or request.resumed):
                    channel.remove_records(records.FORGE_SIGHTINGS)
        if not chat.pull:
            return Verdict(prompt=request.prompt)
        try:
            return await self._judge_turn(channel, request)
        except OSError:
            return Verdict(reply=texts.NOT_RECORDED)

    async def _judge_turn(self, channel: Channel, request: PrepareRequest) -> Verdict:
        event = request.origin.pull_event
        record = self._shelf.records.get(request.origin.pull)
        poller = self._pollers.get(record.project) if record else None
        refusal = Verdict(reply=turns.format_refusal(request))
        if record is None or poller is None or event not in record.issued:
            return refusal
        if event in record.started:
            if not poller.may_fix:
                return Verdict(reply=texts.NOT_CONTINUED)
            return Verdict(prompt=turns.continue_turn(record, request))
        is_fresh = poller.may_fix and await poller.refresh(record) is not None
        may_start = is_fresh and not await self._is_worked_on(record, but=channel)
        record = self._shelf.records.get(record.key)
        if record is None or event not in record.issued:
            return refusal
        if not may_start:  # a later turn takes the event
            turns.return_event(self._shelf, record, event)
            return Verdict(reply=QUIET_REPLY)
        prompt = turns.start_turn(self._shelf, record, event)
        return Verdict(prompt=prompt) if prompt else refusal

    def end_message(
        self,
        channel: Channel,
        result: RunResult,
        entries: Sequence[journal.Entry],
        findings: Mapping[str, push_texts.Finding],
    ) -> None:
        """Learn from a conversation's message, and from what its line says."""
        self._tracker.catch_up(channel, _list_lost_results(entries, findings))
        is_command = channel.directory in self._in_commands
        self._in_commands.discard(channel.directory)
        has_replied = result.outcome == RunOutcome.COMPLETED
        shown = {} if is_command else _read_sightings(channel).comments
        poller = self._pollers.get(str(channel.read_record(records.PROJECT).get("name")))
        home = conversations.read_home(channel)
        for record in poller.list_records() if poller else ():
            if record.address.home != home:
                continue
            if has_replied:
                self._note_reply(record, shown.get(record.number, []), findings)
            elif result.failure.safe_stop_ms and self._has_touched(channel, record):
                self._hold(record, channel, result)
            if record.branch in findings or news.list_unreported(record):
                self._poke(record.project)
        if result.outcome not in REPLY_OUTCOMES and not result.failure.safe_stop_ms:
            with contextlib.suppress(OSError):  # no reply will deal with what it has read
                channel.remove_records(records.FORGE_SIGHTINGS)

    def release_holds(self, task: str) -> None:
        """The task's retry has begun, or will never come."""
        for record in list(self._shelf.records.values()):
            if record.held_until_ms and record.held_by == task:
                self._save(record._replace(held_until_ms=0, held_by=""))
                self._poke(record.project)

    def end_following(self, sender: bytes, channels: Sequence[bytes]) -> None:
        """The sender has lost access to these chats."""
        for record in list(self._shelf.records.values()):
            address = record.address
            if os.fsencode(address.sender) == sender and os.fsencode(address.channel) in channels:
                self._save(record._replace(has_lost_access=True))

    async def list_pulls(self, home: str, room: str) -> list[Entry]:
        """Return those of a chat's home. A group keeps its own through a room upgrade."""
        for worker in self._list_workers():
            self._tracker.catch_up(worker.channel)
        entries = []
        for poller in self._pollers.values():
            for record in poller.list_records():
                address = record.address
                is_groups = bool(room) and address.room == room and not address.audience
                has_ended = record.view is not None and not record.view.status.is_open
                if (address.home == home or is_groups) and not has_ended:
                    is_worked_on = await self._is_worked_on(record, asks_git=False)
                    entry = overview.describe_record(record, wall_ms(), is_worked_on=is_worked_on)
                    entries.append(entry)
        return sorted(entries, key=lambda entry: (not entry.needs_person, -entry.number))

    # ------------------------------------------------------------ records

    def _note_reply(
        self, record: Followed, shown: list[str], findings: Mapping[str, push_texts.Finding]
    ) -> None:
        """The reviews that the turn has printed are dealt with, and the chat has read its line."""
        if shown:
            record = record._replace(
                shown=list(dict.fromkeys([*record.shown, *shown]))[-SHOWN_MAX:]
            )
        finding = findings.get(record.branch)
        success = news.name_success(finding.status) if finding else ""
        if success and success not in record.reported:
            record = record._replace(reported=[*record.reported, success])
        self._save(record)

    def _hold(self, record: Followed, channel: Channel, result: RunResult) -> None:
        """A follow-up's later turns wait behind its retry anyway."""
        address = self._tracker.read_address(channel)
        retry_ms = max(result.failure.resets_at_ms, wall_ms())
        is_retried = retry_ms - wall_ms() <= RESET_WAIT_MAX_MS
        if address and address.task and is_retried and not channel.has_record(records.FOLLOW_UP):
            until_ms = retry_ms + RETRY_WAIT_MS
            self._save(record._replace(held_until_ms=until_ms, held_by=address.task))

    def _save(self, record: Followed) -> None:
        with contextlib.suppress(OSError):  # on a full disk, the chat may be told twice
            self._shelf.save(record)

    def _poke(self, project: str) -> None:
        if poller := self._pollers.get(project):
            poller.poke()

    async def _is_worked_on(
        self, record: Followed, but: Channel | None = None, *, asks_git: bool = True
    ) -> bool:
        """Whether a request of its home is on its branch, has pushed or read it, or awaits it."""
        if wall_ms() < record.held_until_ms:
            return True
        for worker in list(self._list_workers()):
            channel = worker.channel
            place = (worker.project, conversations.read_home(channel))
            is_excepted = but is not None and but.directory == channel.directory
            if is_excepted or place != (record.project, record.address.home):
                continue
            self._tracker.catch_up(channel)
            if await self._works_on(worker, self._shelf.records.get(record.key, record), asks_git):
                return True
        return False

    async def _works_on(self, worker: Worker, record: Followed, asks_git: bool) -> bool:
        """Of background work, only a running `cowboy pr wait` counts."""
        if not worker.has_turn:
            seen = _read_sightings(worker.channel)
            return record.number in seen.comments and wall_ms() - seen.at_ms < SIGHTING_FRESH_MS
        if self._has_touched(worker.channel, record):
            return True
        return asks_git and await worker.read_branch() == record.branch

    def _has_touched(self, channel: Channel, record: Followed) -> bool:
        """Whether the conversation's latest request is about this pull request."""
        if channel.read_record(records.FOLLOW_UP).get("number") == record.number:
            return True
        address = self._tracker.read_address(channel)
        if address and tracker.is_same_task(address, record.address):
            return True
        seen = _read_sightings(channel)
        return record.number in seen.comments


def _read_sightings(channel: Channel) -> sightings.Sightings:
    return sightings.read_sightings(channel.locate_record(records.FORGE_SIGHTINGS))


def _list_lost_results(
    entries: Sequence[journal.Entry], findings: Mapping[str, push_texts.Finding]
) -> list[journal.Entry]:
    """A kill can come between a push, or a pull request's creation, and its entry."""
    results = []
    for entry in entries:
        if entry.branch not in findings:
            continue
        status = findings[entry.branch].status
        if entry.step is Step.OPENING and status.pull and status.is_open:
            results.append(journal.Entry(Step.OPENED, entry.branch, url=status.pull.url))
        elif entry.step is Step.PUSHING and entry.commit == status.commit:
            results.append(entry._replace(step=Step.PUSHED))
    return [result for result in results if result not in entries]
