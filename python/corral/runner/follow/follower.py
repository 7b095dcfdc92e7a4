"""The runner's entry point for following one source's pull requests."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from corral.core.clock import wall_ms
from corral.core.diagnosis.findings import Finding
from corral.core.wire.costs import TaskCost
from corral.core.wire.pulls import Entry
from corral.runner.follow import event_rules, overview, texts, tracker, turns
from corral.runner.follow.activity import Activity, BusyConversation, LastRequest
from corral.runner.follow.labels.poller import LabelPoller
from corral.runner.follow.merge_orders import MergeOrders
from corral.runner.follow.poller import Poller, PollerContext
from corral.runner.follow.record_store import RecordStore
from corral.runner.follow.records import PullRecord
from corral.runner.follow.request_budget import RequestBudgets
from corral.runner.follow.tracker import JournalTracker
from corral.runner.follow.turns import TurnDecision
from corral.runner.follow.writer_checks import WriterChecks
from corral.runner.forge import conversations
from corral.runner.forge.records import journal, pull_checks
from corral.runner.forge.records.journal import Step
from corral.runner.forge.statuses.status import Status
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.messages import REPLY_OUTCOMES, PrepareRequest, RunOutcome, RunResult
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage import records
from corral.runner.storage.directories import Channel, remove_tree
from corral.runner.storage.spool import Spool
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from corral.runner.checks.checker import Checker
    from corral.runner.follow.checking import Checking
    from corral.runner.follow.watches.watcher import Watcher

RETRY_WAIT_MS: Final = 3_600_000  # an automatic retry that is this late no longer starts
RESET_WAIT_MAX_MS: Final = 6 * 3_600_000  # no retry waits longer for a usage limit to reset
SHOWN_MAX: Final = 5000
UPKEEP_INTERVAL_S: Final = 3600.0
TERMINAL_INTERVAL_S = 5.0


class Follower:
    """Watches the pull requests that an agent has opened, and reports their checks and reviews.

    It owns their stored records and each project's poller. The runner calls `begin_request`
    before each request and `end_message` before each message to the chat. From these it learns
    which pull requests exist and are being worked on, and it decides whether the agent gets a
    follow-up turn to fix one. No failure here fails a person's request. `scope` is the agent and
    the source of its requests.
    """

    def __init__(
        self,
        scope: tuple[str, str],
        plan: AcpPlan,
        channels: Path,
        git: Git,
        spool: Spool,
        list_busy: Callable[[], Iterable[BusyConversation]],
        checker: Checker | None = None,
    ) -> None:
        agent, source = scope
        self._checker = checker
        self._checks_directory = pull_checks.locate_checks(channels, f"{agent}.{source}")
        names = [name for name in plan.forges if tracker.is_followed(plan, name)]
        self._check_folders = {
            name: pull_checks.locate_folder(self._checks_directory, name)
            for name in names
            if checker and checker.has_check(name)
        }
        self._channels = channels
        self._list_busy = list_busy
        directory = channels / f"pulls-{agent}"
        self._store = RecordStore(directory / source, spool)
        self._tracker = JournalTracker(scope, plan, self._store, git.homes, self._poll_soon)
        self.budgets = RequestBudgets(directory)
        context = PollerContext(
            plan=plan,
            git=git,
            store=self._store,
            budgets=self.budgets,
            homes=conversations.locate_homes(agent, channels),
            is_in_use=self._is_in_use,
            may_be_in_use=partial(self._is_in_use, asks_git=False),
            checks=self._check_folders,
        )
        self._context = context
        self._spool = spool
        self._loaded_ms = wall_ms()
        self._watcher: Watcher | None = None
        self._pollers = {name: Poller(name, context) for name in names}
        self._checking = self._open_checking(spool)
        self.merge_orders = self._open_merge_orders(channels / f"merge-orders-{agent}" / source)
        labels = channels / f"labels-{agent}" / source
        self.label_poller = LabelPoller(labels, context, spool)
        self._writer_checks = WriterChecks(plan, git)
        self._tasks: list[asyncio.Task[None]] = []
        self._terminals: dict[Path, asyncio.Task[None]] = {}  # by conversation
        self._in_commands: set[Path] = set()  # conversations whose next reply is not the model's

    def _open_checking(self, spool: Spool) -> Checking | None:
        if not (self._checker and self._check_folders):
            return None
        from corral.runner.follow.checking import Checking

        pollers = {name: self._pollers[name] for name in self._check_folders}
        return Checking(pollers, self._store, self._checker, self._checks_directory, spool)

    def _open_merge_orders(self, directory: Path) -> MergeOrders | None:
        if self._checker is None:
            return None
        orders = MergeOrders(directory, self._list_polled, self._checker)
        self._store.listeners.append(lambda _project: orders.note_change())
        return orders

    def open_watcher(self) -> Watcher:
        """Return what answers a bridge's queries about issue tasks. The first one loads it."""
        if self._watcher is None:
            from corral.runner.follow.watches.watcher import Watcher

            orders = self.merge_orders
            find_places = orders.find_places if orders else dict
            watcher = Watcher(
                self._context, self._pollers, find_places, self._spool, self._loaded_ms
            )
            if orders:
                orders.listeners.append(lambda _keys: watcher.note_change())
            self._watcher = watcher
        return self._watcher

    def _list_polled(self) -> list[PullRecord]:
        return [record for poller in self._pollers.values() for record in poller.list_records()]

    def start(self) -> None:
        """Catch up with what happened before this runner started, and begin to poll.

        The spool, which queues messages for the chat, must have started, because this can send
        some.
        """
        self._store.resume()
        self._tracker.catch_up_all(self._channels, adopts_old_journals=bool(self._pollers))
        for record in list(self._store.records.values()):
            if record.project not in self._pollers and not record.skips_past:
                self._save(replace(record, skips_past=True))
        for folder in pull_checks.list_folders(self._checks_directory):
            if folder.name not in self._check_folders:
                remove_tree(folder)
        if self._checking:
            self._tasks.append(self._checking.start(self._read_busy_journals))
        for poller in self._pollers.values():
            self._tasks.append(report_errors(asyncio.create_task(poller.keep_polling())))
        self._tasks.append(report_errors(asyncio.create_task(self._keep_records_current())))
        if self._checker:
            removing = self._keep_removing_checks(self._checker)
            self._tasks.append(report_errors(asyncio.create_task(removing)))
        if self.merge_orders:
            self._tasks.append(report_errors(asyncio.create_task(self.merge_orders.keep_current())))
        self._tasks += self.label_poller.start()
        self._tasks += self._writer_checks.start()

    async def _keep_records_current(self) -> None:
        """Renew the records that are polled and expire the others, until cancelled."""
        while True:
            polled = {record.key for record in self._list_polled()}
            for record in list(self._store.records.values()):
                with contextlib.suppress(OSError):  # the next round tries again
                    if record.key in polled:
                        self._store.renew(record)
                    else:
                        self._store.expire(record)
            await asyncio.sleep(UPKEEP_INTERVAL_S)

    async def _keep_removing_checks(self, checker: Checker) -> None:
        """Delete what checks have stored and no longer use, until cancelled."""
        while True:
            if self._checking:
                self._checking.remove_unused()
            await checker.remove_unused()
            await asyncio.sleep(UPKEEP_INTERVAL_S)

    def _read_busy_journals(self) -> None:
        for busy in self._list_busy():
            self._tracker.catch_up(busy.channel)

    async def close(self) -> None:
        """Stop polling and checking."""
        tasks = [*self._tasks, *self._terminals.values()]
        tasks += self._watcher.tasks if self._watcher else ()
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        if self._checking:
            await self._checking.close()

    def watch_terminal(self, channel: Channel, is_open: Callable[[], bool]) -> None:
        """Follow what the conversation's terminal pushes and opens, until that is closed.

        A terminal sends no message, at which its journal would be read.
        """
        if channel.directory not in self._terminals:
            task = asyncio.create_task(self._read_terminal_pushes(channel, is_open))
            self._terminals[channel.directory] = report_errors(task)

    async def _read_terminal_pushes(self, channel: Channel, is_open: Callable[[], bool]) -> None:
        try:
            may_push = True
            while may_push:
                await asyncio.sleep(TERMINAL_INTERVAL_S)
                may_push = is_open()  # asked first, so that the last push is read too
                self._tracker.catch_up(channel)
        finally:
            del self._terminals[channel.directory]

    def list_faults(self) -> list[Finding]:
        """Return the problems of records and polls, for the doctor and the operator's alerts."""
        faults = self._store.list_faults() + self.label_poller.list_faults()
        faults += self._writer_checks.list_faults()
        for poller in self._pollers.values():
            faults += poller.list_faults()
        return faults

    def is_followed(self, project: str, branch: str) -> bool:
        """Whether this branch has a pull request that is being followed."""
        poller = self._pollers.get(project)
        followed = poller.list_records() if poller else []
        return any(record.branch == branch and not record.is_closed for record in followed)

    # ------------------------------------------------------------ requests

    def admit_turn(self, channel: Channel, request: PrepareRequest) -> str | None:
        """Accept a job that asks the agent to fix a pull request, and prepare its conversation.

        Return the name of the home directory in which it runs. Return None if the job matches no
        event of a followed pull request, or its chat no longer has that home. Raises `OSError`.
        """
        record = self._store.records.get(request.origin.pull)
        if record is None or not turns.is_valid_follow_up(record, request):
            return None
        turns.prepare_conversation(channel, record)
        return record.address.home

    async def begin_request(self, channel: Channel, request: PrepareRequest) -> TurnDecision:
        """Note that a request starts in a conversation, and decide what the agent is sent.

        An ordinary request keeps its prompt. A job to fix a pull request gets its prompt here,
        or only a reply if nothing is left to fix.
        """
        origin = request.origin
        is_only_command = not (request.order.text or request.files)
        if is_only_command:
            self._in_commands.add(channel.directory)
        else:
            self._in_commands.discard(channel.directory)
            self.release_holds(origin.task)
            if earlier := self._tracker.read_address(channel):  # this request replaces its retry
                self.release_holds(earlier.task)
            with contextlib.suppress(OSError):  # on a full disk, the proxy refuses every push
                self._tracker.begin_request(channel, request)
                continues_earlier_work = origin.retry or request.resumed
                if not continues_earlier_work:
                    channel.remove_records(records.FORGE_SIGHTINGS)
        if not origin.pull:
            return TurnDecision(prompt=request.prompt)
        try:
            return await self._decide_turn(channel, request)
        except OSError:
            return TurnDecision(reply=texts.NOT_RECORDED)

    def check_base(self, channel: Channel, request: PrepareRequest, base: str) -> None:
        """If the request starts an issue task, see that its backlog's base gets checked."""
        assignment = request.origin.issue
        if not (assignment and self._checking and self._checking.has_project(assignment.project)):
            return
        address = self._tracker.read_address(channel)
        if address and assignment.starts:
            self._checking.bases.request(assignment.project, base, address, assignment)

    async def _decide_turn(self, channel: Channel, request: PrepareRequest) -> TurnDecision:
        """Return the prompt of a job to fix a pull request, or its reply if it must not run.

        A new turn starts only if a fresh read of the forge still calls for it, and no other
        request uses the pull request. The retry of a started turn skips those checks. Raises
        `OSError`.
        """
        event = request.origin.pull_event
        record = self._store.records.get(request.origin.pull)
        poller = self._pollers.get(record.project) if record else None
        refusal = TurnDecision(reply=turns.format_refusal(request))
        if record is None or poller is None or event not in record.turn_events:
            return refusal
        if event in record.started_events:
            if not poller.may_fix:
                return TurnDecision(reply=texts.NOT_CONTINUED)
            prompt = turns.build_retry_prompt(record, request)
            return turns.offer_reply(channel, event, prompt, is_allowed=poller.may_reply)
        is_fresh = poller.may_fix and await poller.refresh(record) is not None
        may_start = is_fresh and not await self._is_in_use(record, excluding=channel)
        record = self._store.records.get(record.key)  # it may have changed during these waits
        if record is None or event not in record.turn_events:
            return refusal
        if not may_start:  # a later turn takes the event
            turns.release_event(self._store, record, event)
            return TurnDecision(reply=QUIET_REPLY)
        prompt = turns.start_turn(self._store, record, event)
        if not prompt:
            return refusal
        return turns.offer_reply(channel, event, prompt, is_allowed=poller.may_reply)

    def end_message(
        self,
        channel: Channel,
        result: RunResult,
        entries: Sequence[journal.Entry],
        statuses: Mapping[str, Status],
    ) -> None:
        """Update the stored pull requests before a conversation sends a message to its chat.

        `entries` are the pushes that the message reports, and `statuses` what the forge has just
        said about their branches. What a reply covers is not reported again. After a failure
        that may be retried, news of the pull request waits for the retry.
        """
        self._tracker.catch_up(channel, _infer_missing_entries(entries, statuses))
        is_command = channel.directory in self._in_commands
        self._in_commands.discard(channel.directory)
        has_replied = result.outcome == RunOutcome.COMPLETED
        may_be_retried = bool(result.failure.safe_stop_ms)
        request = LastRequest(channel, self._tracker)
        shown = {} if is_command else request.seen.comments
        poller = self._pollers.get(channel.read_record(records.PROJECT).get("name", ""))
        home = conversations.read_home(channel)
        if poller:
            self._look_for_reopened(channel, poller.project, shown, statuses)
        for record in poller.list_records() if poller else ():
            if record.address.home != home or record.is_closed:
                continue
            if has_replied:
                self._record_reply(record, shown.get(record.number, []), statuses)
            elif may_be_retried and request.is_about(record):
                self._hold_for_retry(record, channel, result)
            if record.branch in statuses or event_rules.list_unreported(record):
                self._poll_soon(record.project)
        if result.outcome not in REPLY_OUTCOMES and not may_be_retried:
            with contextlib.suppress(OSError):  # no reply will deal with what the agent has read
                channel.remove_records(records.FORGE_SIGHTINGS)

    def record_cost(self, channel: Channel, cost: TaskCost) -> None:
        """Count a task's total for each pull request that it has pushed or follows up."""
        project = channel.read_record(records.PROJECT).get("name")
        followed_up = LastRequest(channel, self._tracker).followed_up
        home = conversations.read_home(channel)
        for record in list(self._store.records.values()):
            if (record.project, record.address.home) != (project, home):
                continue
            has_pushed = cost.task == record.address.task or cost.task in record.task_costs
            if not has_pushed and record.number != followed_up:
                continue
            micros = max(record.task_costs.get(cost.task, 0), cost.micros)
            updated = replace(
                record,
                task_costs={**record.task_costs, cost.task: micros},
                has_unpriced_cost=record.has_unpriced_cost or cost.has_unpriced,
                has_guessed_cost=record.has_guessed_cost or cost.is_guess,
            )
            if updated != record:
                self._save(updated)

    def release_holds(self, task: str) -> None:
        """Let pull requests' news flow again that has waited for this failed task's retry.

        That retry has begun, or will never come.
        """
        for record in list(self._store.records.values()):
            if record.held_until_ms and record.held_by == task:
                self._save(replace(record, held_until_ms=0, held_by=""))
                self._poll_soon(record.project)

    def end_following(self, sender: bytes, channels: Sequence[bytes]) -> None:
        """Stop following a sender's pull requests in these chats, where they have lost access."""
        for record in list(self._store.records.values()):
            address = record.address
            if os.fsencode(address.sender) == sender and os.fsencode(address.channel) in channels:
                self._save(replace(record, has_lost_access=True))

    async def list_pulls(self, home: str, room: str) -> list[Entry]:
        """Return a chat's open pull requests for `!pulls`, those that need the person first.

        They are the ones that were pushed from the chat's home directory. A group also gets
        those that were pushed from its room, so that it keeps them through a room upgrade.
        """
        self._read_busy_journals()
        places = self.merge_orders.find_places() if self.merge_orders else {}
        activity = Activity(self._list_busy(), self._tracker, self._store)
        entries = []
        for poller in self._pollers.values():
            for record in poller.list_records():
                address = record.address
                is_same_room = bool(room) and address.room == room
                is_from_this_group = is_same_room and not address.audience
                belongs_to_chat = address.home == home or is_from_this_group
                has_ended = record.snapshot is not None and not record.snapshot.status.is_open
                if belongs_to_chat and not has_ended:
                    is_in_use = await activity.is_in_use(record, asks_git=False)
                    staleness = poller.explain_staleness(record)
                    entry = overview.describe_record(
                        record,
                        wall_ms(),
                        is_in_use=is_in_use,
                        staleness=staleness,
                        may_fix=poller.may_fix,
                    )
                    entries.append(replace(entry, place=places.get(record.key)))
        return sorted(entries, key=lambda entry: (not entry.needs_person, -entry.number))

    # ------------------------------------------------------------ records

    def _look_for_reopened(
        self, channel: Channel, project: str, read: Iterable[int], statuses: Mapping[str, Status]
    ) -> None:
        """Poll the closed pull requests again that a conversation has read, or has seen open.

        `read` has the numbers of the former, and `statuses` what the forge says of its branches.
        """
        numbers = set(read)
        for branch, status in statuses.items():
            if status.pull and status.is_open:
                numbers.add(status.pull.number)
                self._tracker.resume_reopened(channel, branch, status.pull.number)
        for record in list(self._store.records.values()):
            if record.is_closed and record.project == project and record.number in numbers:
                self._save(replace(record, changed_ms=wall_ms()))
                self._poll_soon(project)

    def _record_reply(
        self, record: PullRecord, shown: list[str], statuses: Mapping[str, Status]
    ) -> None:
        """Record what the agent's reply has dealt with, so that no later notice repeats it.

        That is the comments that the agent has read (`shown`), and passed checks, which the reply's
        last line tells the chat.
        """
        if shown:
            record = replace(
                record,
                shown_comments=list(dict.fromkeys([*record.shown_comments, *shown]))[-SHOWN_MAX:],
            )
        status = statuses.get(record.branch)
        success = event_rules.name_passed_condition(status) if status else ""
        if success and success not in record.reported:
            record = replace(record, reported=[*record.reported, success])
        self._save(record)

    def _hold_for_retry(self, record: PullRecord, channel: Channel, result: RunResult) -> None:
        """Hold back a pull request's news until the failed request that used it is retried."""
        address = self._tracker.read_address(channel)
        if address is None or not address.task:
            return
        if channel.has_record(records.FOLLOW_UP):  # its later turns queue behind the retry anyway
            return
        retry_ms = max(result.failure.resets_at_ms, wall_ms())
        will_be_retried = retry_ms - wall_ms() <= RESET_WAIT_MAX_MS
        if will_be_retried:
            until_ms = retry_ms + RETRY_WAIT_MS
            self._save(replace(record, held_until_ms=until_ms, held_by=address.task))

    def _save(self, record: PullRecord) -> None:
        """Store the pull request's record, and ignore a failure to write it."""
        with contextlib.suppress(OSError):  # on a full disk, the chat may be told twice
            self._store.save(record)

    def _poll_soon(self, project: str) -> None:
        if poller := self._pollers.get(project):
            poller.poll_soon()

    async def _is_in_use(
        self, record: PullRecord, excluding: Channel | None = None, *, asks_git: bool = True
    ) -> bool:
        """Whether the pull request is in use now, by another conversation than `excluding`.

        Without `asks_git` no process is started, so this misses a request that has only checked
        out the branch.
        """
        excepted = excluding.directory if excluding else None
        busy = [one for one in self._list_busy() if one.channel.directory != excepted]
        activity = Activity(busy, self._tracker, self._store)
        return await activity.is_in_use(record, asks_git=asks_git)


def _infer_missing_entries(
    entries: Sequence[journal.Entry], statuses: Mapping[str, Status]
) -> list[journal.Entry]:
    """Return the pushes and opened pull requests that the forge confirms, but the log lacks.

    A kill can come between a push, or a pull request's creation, and the entry that logs its
    result.
    """
    results = []
    for entry in entries:
        if entry.branch not in statuses:
            continue
        status = statuses[entry.branch]
        if entry.step is Step.OPENING and status.pull and status.is_open:
            results.append(journal.Entry(Step.OPENED, entry.branch, url=status.pull.url))
        elif entry.step is Step.PUSHING and entry.commit == status.commit:
            results.append(entry._replace(step=Step.PUSHED))
    return [result for result in results if result not in entries]
