"""Carry out `!drop`. It runs when its room notice is due, and again after a kill."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from corral.bridge import crashpoints, ports
from corral.bridge.a2a.queries import Queries
from corral.bridge.chat import drop_texts
from corral.bridge.chat.drop_arguments import DropArguments
from corral.bridge.issues.drops import choice
from corral.bridge.issues.drops.posts import HomeserverError, WorkPost
from corral.bridge.issues.drops.work import DropError, Work, ask_runner
from corral.bridge.ledger.issue_tasks import issue_runs
from corral.bridge.ledger.issue_tasks.drops import SQL
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.queue import unprompted
from corral.bridge.limits import Policy
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.core.crashpoints import crashpoint
from corral.core.wire.issue_drops import DropQuery

ANNOUNCE_AFTER_S: Final = 30.0
TIMEOUT_S: Final = 3_600.0
POLL_S: Final = 0.25
ROUNDS_MAX: Final = 3  # a clone that has changed since its patch gets a new one

Row = Mapping[str, Any]


class Reply(NamedTuple):
    """How a drop ends. `text` is made of `drop_texts`, and `asked` has keys of `Work`."""

    text: str
    asked: Sequence[str] = ()
    is_dropped: bool = False


@dataclass(frozen=True, kw_only=True)
class DropCommand:
    """Runs the drops. `names` has each configured agent's display name."""

    queries: Queries
    client: MatrixRooms
    directory: RoomDirectory
    can_encrypt: bool
    policy: Policy
    names: Mapping[str, str]

    async def run(self, notice: Row) -> str | ports.Problem | None:
        """Return the reply, once it is stored."""
        ledger = self.queries.ledger
        notice_id = notice["notice_id"]
        room = await self.directory.get(notice["room_id"], 0.0)  # who is there decides the home
        if not isinstance(room, Room):
            return room
        if refusal := await choice.begin_drop(ledger, self.directory, notice):
            await ledger.execute(SQL["finish"], notice_id, refusal, [])
        drop = await ledger.fetchrow(SQL["read"], notice_id)
        if drop["is_open"]:
            try:
                await self._finish(notice, drop)
            except HomeserverError as error:
                return error.problem
        reply: str | None = (await ledger.fetchrow(SQL["read"], notice_id))["body"]
        return reply

    async def _finish(self, notice: Row, drop: Row) -> None:
        """Store the reply. The sender is told if that takes long."""
        ledger = self.queries.ledger
        notice_id = notice["notice_id"]
        tasks = list(map(IssueTask.of, await ledger.fetch(SQL["list_tasks"], drop["task_ids"])))
        fields = self._list_fields(notice, drop, tasks)
        discarding = asyncio.create_task(self._discard(notice, drop, tasks))
        try:
            await asyncio.wait([discarding], timeout=ANNOUNCE_AFTER_S)
            if not discarding.done():
                text = drop_texts.WAITS.format_map(fields)
                await ledger.execute(SQL["announce_wait"], notice_id, text)
            reply = await asyncio.wait_for(discarding, TIMEOUT_S)
        except TimeoutError:
            reply = Reply(drop_texts.SILENT)
        except DropError as error:
            reply = Reply(str(error))
        finally:
            discarding.cancel()
        text = reply.text.format_map(fields)
        if drop["spares_others"]:
            text += f" {drop_texts.OTHERS_STAY}"
        async with unprompted.open_locked(ledger) as connection:
            if reply.is_dropped:
                await connection.execute(SQL["mark_dropped"], drop["task_ids"])
                for ghost in {task.ghost for task in tasks}:
                    await connection.execute(issue_runs.SQL["offer_clone"], ghost)
            await connection.execute(SQL["finish"], notice_id, text, reply.asked)
        crashpoint(crashpoints.DROP_FINISHED)

    def _list_fields(self, notice: Row, drop: Row, tasks: Sequence[IssueTask]) -> dict[str, Any]:
        """Return the values of the fields in `drop_texts`."""
        ghost = tasks[0].ghost if tasks else notice["ghost"]
        place = (notice["room_id"], notice["thread_root"])
        is_here = all((task.room_id, task.thread_root) == place for task in tasks)
        return {
            "number": drop["number"],
            "command": DropArguments(drop["number"], drop["project"]).format_command(),
            "name": self.names.get(ghost, ghost),
            "where": drop_texts.HERE if is_here else drop_texts.ELSEWHERE,
        }

    async def _discard(self, notice: Row, drop: Row, tasks: Sequence[IssueTask]) -> Reply:
        """Send all the work, and then delete all the clones or none."""
        while await self.queries.ledger.fetchval(SQL["has_open_work"], drop["task_ids"]):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        begun = [task for task in choice.list_conversations(tasks) if task.starts or task.continues]
        has_patch = False
        for _ in range(ROUNDS_MAX):
            found = [await self._ask(notice, task, DropQuery()) for task in begun]
            held = [work for work in found if work.report.versions]
            if question := await self._send_work(notice, drop, held):
                return Reply(question, asked=[work.key for work in held])
            crashpoint(crashpoints.DROP_SENT)
            has_patch |= any(work.files and work.report.is_whole for work in held)
            begun = [work.task for work in held if not await self._delete(notice, work)]
            if not begun:
                sentences = [drop_texts.DROPPED, drop_texts.AFRESH]
                if has_patch and not drop["is_confirmed"]:
                    sentences.insert(1, drop_texts.PATCH_SENT)
                return Reply(" ".join(sentences), is_dropped=True)
        return Reply(drop_texts.IN_USE)

    async def _send_work(self, notice: Row, drop: Row, held: Sequence[Work]) -> str | None:
        """Post the work, and return a question if some of it would be lost.

        "Anyway" covers only what its sender had been shown by then, which is not posted again.
        """
        ledger = self.queries.ledger
        notice_id = notice["notice_id"]
        confirmed = set()
        if drop["is_confirmed"]:
            confirmed = {key for (key,) in await ledger.fetch(SQL["list_asked"], notice_id)}
        question = None
        for work in held:
            if work.key in confirmed:
                continue
            post = WorkPost(
                client=self.client,
                directory=self.directory,
                can_encrypt=self.can_encrypt,
                work=work,
                notice_id=notice_id,
                reader=notice["sender"],
                age_s=(await ledger.fetchrow(SQL["read"], notice_id))["age_s"],
            )
            question = await post.send() or question
        return question

    async def _delete(self, notice: Row, work: Work) -> bool:
        """Return whether the conversation has no clone any more."""
        remaining = await self._ask(notice, work.task, DropQuery(work.report.versions))
        crashpoint(crashpoints.DROP_DELETED)
        return not remaining.report.versions

    async def _ask(self, notice: Row, task: IssueTask, query: DropQuery) -> Work:
        drop = await self.queries.ledger.fetchrow(SQL["read"], notice["notice_id"])
        if not drop["is_open"]:
            raise DropError(drop_texts.INTERRUPTED)
        is_refused = self.policy.access_refusal(notice["sender"], task.room_id, task.ghost)
        if is_refused or task.ghost not in self.names:
            raise DropError(drop_texts.NO_ACCESS)
        return await ask_runner(self.queries, task, query)
