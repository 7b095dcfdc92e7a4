"""Ask a runner for the unpushed work of a task's conversation, or to delete its clones."""

import asyncio
import hashlib
from dataclasses import dataclass
from typing import Final

from corral.bridge import ports
from corral.bridge.a2a import content
from corral.bridge.a2a.queries import Queries, build_query, is_declined
from corral.bridge.chat import drop_texts
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.core.ids import hex_id
from corral.core.wire.chats import Chat
from corral.core.wire.issue_drops import DropQuery, DropReport, split_reply

RETRY_S: Final = 0.5
FAILURES_MAX: Final = 3  # a runner that is killed fails the query that it has
BUSY_QUERIES_MAX: Final = 10  # a stopped task's commands get some seconds to clean up


class DropError(Exception):
    """A drop cannot go on. The message is one of `drop_texts`."""


@dataclass(frozen=True, slots=True)
class Work:
    """What a runner has reported about the clones of a task's conversation."""

    task: IssueTask
    report: DropReport
    text: str
    files: tuple[ports.Artifact, ...]

    @property
    def key(self) -> str:
        """The same only for the same state of the clones, and the same account of it."""
        return hex_id("corral.bridge.dropped-work/1", self.report.encode(), self.text)

    @property
    def has_arrived(self) -> bool:
        """Whether the bridge has every file that the runner has sent, unaltered."""
        arrived = {hashlib.sha256(read_bytes(file)).hexdigest() for file in self.files}
        return arrived >= set(self.report.files)


def read_bytes(file: ports.Artifact) -> bytes:
    return (file.text or "").encode(errors="replace") if file.data is None else file.data


async def ask_runner(queries: Queries, task: IssueTask, query: DropQuery) -> Work:
    """Wait for as long as the agent is offline. Raises `DropError`."""
    card = await queries.cards.wait_for(task.ghost)
    if not card.issue_processes:  # it would take the query for a request
        raise DropError(drop_texts.TOO_OLD)
    for attempt in range(BUSY_QUERIES_MAX):
        await asyncio.sleep(RETRY_S * attempt)
        work = await _exchange(queries, task, query)
        if not work.report.is_busy:
            return work
    raise DropError(drop_texts.IN_USE)


async def _exchange(queries: Queries, task: IssueTask, query: DropQuery) -> Work:
    for attempt in range(FAILURES_MAX):
        await asyncio.sleep(RETRY_S * attempt)
        chat = Chat(steer=True, conversations=(task.context_id,))
        view = await queries.exchange(build_query(task.ghost, task.owner, query.encode(), chat))
        if view and is_declined(view):
            raise DropError(drop_texts.TOO_OLD)  # release 0.11 declines
        if view and view.state is ports.TaskState.COMPLETED:
            reply, files = content.compose_reply(view.text, view.artifacts)
            report, text = split_reply(reply)
            if report:
                return Work(task, report, text, files)
    raise DropError(drop_texts.SILENT)
