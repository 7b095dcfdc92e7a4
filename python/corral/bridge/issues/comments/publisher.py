"""Have a runner write each issue's comment that differs from its task's state.

No change of a task has to remember its comment: each pass compares the two. So a kill only delays
an edit. Each project's orders go in a batch of their own, and a silent agent holds up no other.
"""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from typing import Final, NamedTuple

from corral.bridge import periodic
from corral.bridge.a2a.queries import Queries, build_query, read_reply
from corral.bridge.connection import Connection
from corral.bridge.issues.chat_notices import add_notice
from corral.bridge.issues.comments.contents import build_content
from corral.bridge.ledger.issue_tasks import comments, overview
from corral.bridge.ledger.issue_tasks.comments import CommentRecord
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.core import codec, logs
from corral.core.clock import mono_s
from corral.core.crashpoints import crashpoint, register
from corral.core.ids import hex_id
from corral.core.text import fit_code_span
from corral.core.wire import issue_comments
from corral.core.wire.chats import Chat
from corral.core.wire.issue_comments import (
    ORDERS_MAX,
    CommentQuery,
    CommentReport,
    Content,
    Order,
    Receipt,
    Verdict,
)

ORDERED: Final = register("comments.order.committed", "an order is recorded, but not sent")
ANSWERED: Final = register("comments.order.answered", "the runner's receipt is not recorded")
RECORDED: Final = register("comments.receipt.committed", "a receipt and its notice are committed")

INTERVAL_S: Final = 2.0
SWEEP_EVERY_S: Final = 60.0  # for the comments of tasks that ended a while ago
TIMEOUT_S: Final = 90.0
BATCH_GAP_S: Final = 10.0  # after a full one, as GitHub allows 80 comments a minute
_DISABLED: Final = CommentReport(is_enabled=False)

_log = logs.get("bridge.audit")


class Change(NamedTuple):
    """A comment, the task that speaks for its issue, and what the comment should say."""

    record: CommentRecord
    task: IssueTask
    content: Content

    @property
    def digest(self) -> str:
        return hex_id("corral.bridge.comment-content/1", codec.encode(self.content))


class Sender(NamedTuple):
    """An agent, and its project whose token writes a comment."""

    ghost: str
    project: str


class Batch(NamedTuple):
    """What the changes in one query have in common.

    The token that has posted a comment goes on writing it, because another may not be allowed to.
    """

    repository: str
    poster: Sender
    worker: Sender  # does the task


@dataclass
class CommentPublisher:
    """Set `wake` after a task has changed. `noticed` is called after a notice is committed."""

    queries: Queries
    ghosts: Collection[str]  # the configured agents
    has_operator: bool
    noticed: Callable[[], None]
    wake: asyncio.Event = field(default_factory=asyncio.Event)
    _busy: set[Batch] = field(default_factory=set)
    _watched: set[tuple[str, int]] = field(default_factory=set)  # the issues of the last pass
    _sweep_due_s: float = 0.0

    async def run(self, active: asyncio.Event) -> None:
        pace = self.queries.ledger.pace
        async with asyncio.TaskGroup() as group:
            start = partial(self._start_batches, group)
            await periodic.repeat(start, INTERVAL_S, active=active, wake=self.wake, pace=pace)

    async def _start_batches(self, group: asyncio.TaskGroup) -> float | None:
        """Return a delay while a comment is behind, so that the loop does not rest."""
        busy = set(self._busy)  # one that ends during the reading has outdated it
        changes = await self._list_changes()
        batches = defaultdict(list)
        for change in changes:
            record, task = change.record, change.task
            poster = Sender(record.ghost, record.project)
            batch = Batch(record.repository, poster, Sender(task.ghost, task.project))
            if record.is_due and batch not in busy:
                batches[batch].append(change)
        for batch, due in batches.items():
            self._busy.add(batch)
            group.create_task(self._run_batch(batch, due[:ORDERS_MAX]))
        is_behind = any(one.record.is_due or not one.record.is_refused for one in changes)
        return INTERVAL_S if is_behind or not self._sweep_due_s else None

    async def _list_changes(self) -> list[Change]:
        is_sweep = mono_s() >= self._sweep_due_s
        async with self.queries.ledger.connection() as connection:
            records, tasks = await comments.list_watched(connection, is_sweep=is_sweep)
            facts = await overview.read_facts(connection, tasks) if tasks else []
        changes = []
        for issue in overview.group_issues(facts, datetime.now(UTC)):
            task = issue.current.task
            record = records[task.repository, task.number]
            change = Change(record, task, build_content(task, issue.status.state))
            if change.digest != record.published:
                changes.append(change)
        watched = {issue for issue, record in records.items() if record.is_watched}
        if is_sweep and all(change.record.is_watched for change in changes):
            self._sweep_due_s = mono_s() + SWEEP_EVERY_S
        elif is_sweep or self._watched - watched:  # as when a reply to an old task has ended
            self._sweep_due_s = 0.0
        self._watched = watched
        return changes

    async def _run_batch(self, batch: Batch, changes: Sequence[Change]) -> None:
        try:
            await periodic.run_and_log_errors(partial(self._publish, batch, changes))
            if len(changes) == ORDERS_MAX:
                await asyncio.sleep(BATCH_GAP_S)
        finally:
            self._busy.discard(batch)

    async def _publish(self, batch: Batch, changes: Sequence[Change]) -> None:
        ledger = self.queries.ledger
        records = [await comments.begin_order(ledger, change.record) for change in changes]
        crashpoint(ORDERED)
        changes = [
            change._replace(record=record) for change, record in zip(changes, records, strict=True)
        ]
        report = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                report = await self._send_orders(batch, changes)
        crashpoint(ANSWERED)
        receipts = (Receipt(),) * len(changes)
        if report and len(report.receipts) == len(changes):
            receipts = report.receipts
        async with ledger.connection() as connection, connection.transaction():
            for change, receipt in zip(changes, receipts, strict=True):
                if report and not report.is_enabled:
                    await comments.skip_order(connection, change.record, change.digest)
                elif await comments.record_receipt(
                    connection, change.record, change.digest, receipt
                ):
                    await self._tell_operator(connection, change, receipt)
        crashpoint(RECORDED)
        if any(receipt.verdict in (Verdict.DELETED, Verdict.REFUSED) for receipt in receipts):
            self.noticed()

    async def _send_orders(self, batch: Batch, changes: Sequence[Change]) -> CommentReport | None:
        """Return None if no runner has said what has become of them."""
        hides_moved_lines = False
        if any(change.task.moved_from and change.content.line for change in changes):
            # A fallback's prompt has said whether its own project publishes the line.
            terms = await self._ask(batch.worker, changes, ())
            if terms is None:
                return None
            hides_moved_lines = not terms.is_enabled
        orders = tuple(_build_order(one, hides_moved_line=hides_moved_lines) for one in changes)
        report = await self._ask(batch.poster, changes, orders)
        if report and not report.is_enabled and batch.worker != batch.poster:
            return await self._ask(batch.worker, changes, orders)
        return report

    async def _ask(
        self, sender: Sender, changes: Sequence[Change], orders: tuple[Order, ...]
    ) -> CommentReport | None:
        if sender.ghost not in self.ghosts:
            return _DISABLED
        card = await self.queries.cards.find(sender.ghost)
        if card is None:
            return None
        if not card.issue_processes:  # it would take the query for a request
            return _DISABLED
        task = changes[0].task
        query = CommentQuery(project=sender.project, repository=task.repository, orders=orders)
        chat = Chat(steer=True, conversations=(task.context_id,))
        submission = build_query(sender.ghost, task.owner, query.encode(), chat)
        return issue_comments.decode_report(read_reply(await self.queries.exchange(submission)))

    async def _tell_operator(
        self, connection: Connection, change: Change, receipt: Receipt
    ) -> None:
        """Queue the message about a deletion or refusal. Without an operator, the owner gets it."""
        record = change.record
        _log.warning(
            "comment not written", agent=record.ghost, number=record.number, reason=receipt.verdict
        )
        text = _describe_problem(record, receipt)
        name = f"comment-{record.key}-{record.version}"
        if self.has_operator:
            await comments.add_alert(connection, name, text)
        else:
            await add_notice(connection, [change.task], name, text)


def _build_order(change: Change, *, hides_moved_line: bool) -> Order:
    record, content = change.record, change.content
    if hides_moved_line and change.task.moved_from:
        content = replace(content, line="")
    return Order(
        number=record.number,
        key=record.key,
        version=record.version,
        content=content,
        comment_id=record.comment_id,
        author=record.author,
        may_exist=record.tries > 1,
    )


def _describe_problem(record: CommentRecord, receipt: Receipt) -> str:
    issue = f"issue {record.number} of {record.ghost}'s project `{fit_code_span(record.project)}`"
    if receipt.verdict is Verdict.DELETED:
        return (
            f"Corral's comment on {issue} is gone. Work goes on, and the issue gets another only "
            "when it is handed over again."
        )
    return (
        f"Corral cannot comment on {issue}: `{fit_code_span(receipt.error)}`. Work goes on, and "
        "Corral keeps trying."
    )
