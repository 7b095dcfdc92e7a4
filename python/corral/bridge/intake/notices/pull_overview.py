"""`!pulls`: ask a room's agents for the open pull requests of its home. Nothing is stored."""

import asyncio
import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Final

from corral.bridge import ports
from corral.bridge.a2a.queries import Queries, build_query, read_reply
from corral.bridge.chat import pull_texts
from corral.bridge.issues.rows import format_size
from corral.bridge.ledger.issue_tasks import forge_facts, overview, states
from corral.bridge.ledger.issue_tasks.forge_facts import FollowUp
from corral.bridge.ledger.issue_tasks.issues import IssueTaskState
from corral.bridge.ledger.issue_tasks.states import Section, Status, TaskFacts
from corral.bridge.ledger.late_tasks.pull_events import SQL
from corral.bridge.limits import Policy
from corral.bridge.matrix.chats import describe_room
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.core.ids import hex_id
from corral.core.wire import pulls
from corral.core.wire.chats import Chat

TIMEOUT_S: Final = 5.0

Row = Mapping[str, Any]


@dataclass(frozen=True, kw_only=True)
class PullOverview:
    """Composes the reply to `!pulls`. `names` has each agent's display name."""

    queries: Queries
    directory: RoomDirectory
    policy: Policy
    names: Mapping[str, str]

    async def compose(self, row: Row) -> str | ports.Problem:
        room_id = row["room_id"]
        room = await self.directory.get(room_id, 0.0)  # who is there decides what is shown
        if not isinstance(room, Room):
            return room
        ghosts = [
            ghost
            for ghost in dict.fromkeys((row["ghost"], *room.ghosts))
            if ghost in self.names and not self.policy.access_refusal(row["sender"], room_id, ghost)
        ]
        cards = await asyncio.gather(*map(self.queries.cards.find, ghosts))
        card_of = dict(zip(ghosts, cards, strict=True))
        silent = [ghost for ghost, card in card_of.items() if card is None]
        able = [ghost for ghost, card in card_of.items() if card and card.follows_pulls]
        if not able and not silent:
            return pull_texts.format_unable([self.names[ghost] for ghost in ghosts])

        chat = replace(describe_room(room_id, room), steer=True, group=not room.has_one_person)
        reports = await asyncio.gather(*(self._ask_agent(row, ghost, chat) for ghost in able))
        entries = []
        left_out = 0
        for ghost, report in zip(able, reports, strict=True):
            if report is None:
                silent.append(ghost)
            else:
                entries += await self._reword(ghost, report)
                left_out += report.left_out
        return pull_texts.format_overview(entries, left_out, [self.names[one] for one in silent])

    async def _ask_agent(self, row: Row, ghost: str, chat: Chat) -> pulls.Report | None:
        message_id = hex_id("corral.bridge.pull-query/1", row["notice_id"], ghost, chat.encode())
        submission = build_query(ghost, row["sender"], pulls.QUERY, chat, message_id=message_id)
        view = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                view = await self.queries.exchange(submission)
        return pulls.decode_report(read_reply(view))

    async def _reword(self, ghost: str, report: pulls.Report) -> list[pulls.Entry]:
        """Add what only the ledger knows: each one's open turn and issue task."""
        async with self.queries.ledger.connection() as connection:
            working, asking = await connection.fetchrow(SQL["busy"], ghost)
            tasks = await forge_facts.find_tasks(
                connection, ghost, [one.pull for one in report.pulls]
            )
            known = await overview.read_facts(connection, list(tasks.values()))
        task_of = dict(zip(tasks, known, strict=True))
        follow_ups = dict.fromkeys(working, FollowUp.OPEN) | dict.fromkeys(asking, FollowUp.ASKS)
        return [
            reword_entry(entry, follow_ups.get(entry.pull, FollowUp.NONE), task_of.get(entry.pull))
            for entry in report.pulls
        ]


def reword_entry(entry: pulls.Entry, follow_up: FollowUp, task: TaskFacts | None) -> pulls.Entry:
    """Give an entry its issue, its size and the words of `!issues`.

    One with an open turn waits for the person only while that turn asks a question, and one
    that `!issues` puts off until later does not.
    """
    if follow_up is not FollowUp.NONE:
        entry = replace(entry, needs_person=follow_up is FollowUp.ASKS)
    about = [f"for issue {task.task.number}"] if task else []
    status = entry.status
    if entry.facts:
        pull = replace(entry.facts, place=entry.place)
        name = f"pull request {entry.number}"
        state, words = _judge_entry(name, pull, follow_up, task)
        status = f"{_make_sentence(name, words)} {entry.remarks}"
        if state.section is Section.LATER:
            entry = replace(entry, needs_person=False)
        if size := format_size(pull):
            about.append(size)
    return replace(entry, status=f"({', '.join(about)}) {status}" if about else status)


def _judge_entry(
    name: str, pull: pulls.PullFacts, follow_up: FollowUp, task: TaskFacts | None
) -> Status:
    if task and task.task.state == IssueTaskState.ENDED and not task.job:
        follow_up = task.forge.follow_up if follow_up is FollowUp.NONE else follow_up
        forge = replace(task.forge, pull=pull, follow_up=follow_up)
        return states.judge(replace(task, forge=forge), datetime.now(UTC))
    return states.judge_pull(name, pull, follow_up)


def _make_sentence(name: str, words: str) -> str:
    if words.startswith(name):
        return f"It{words.removeprefix(name)}."
    return f"{words[:1].upper()}{words[1:]}."
