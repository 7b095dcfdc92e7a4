"""Send agents the queries that start no turn, such as for their background work in a room.

Nothing that they report is stored here.
"""

import asyncio
import urllib.parse
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from corral.bridge import ports
from corral.bridge.a2a import content
from corral.bridge.a2a.agent_cards import AgentCards
from corral.bridge.ledger import background
from corral.bridge.ledger.background import Conversation
from corral.bridge.ledger.database import Ledger
from corral.core.ids import hex_id, new_uuid
from corral.core.wire import work
from corral.core.wire.chats import CONVERSATIONS_MAX, Chat
from corral.core.wire.work import Action, Entry, Query

POLL_INITIAL_S: Final = 0.02
POLL_MAX_S: Final = 0.5
LIST_TIMEOUT_S: Final = 3.0
STOP_TIMEOUT_S: Final = 20.0  # a runner gives commands some seconds to clean up


class Work(NamedTuple):
    conversation: Conversation
    entry: Entry

    @property
    def owner(self) -> str:
        return urllib.parse.unquote(self.entry.owner)


@dataclass(slots=True)
class Report:
    work: list[Work] = field(default_factory=list)
    silent: list[str] = field(default_factory=list)  # the agents that gave no report
    is_pending: bool = False  # one of them may still give it


@dataclass(frozen=True)
class Queries:
    """A query with the same `name` is the same message, so a repeat gets the first one's report."""

    ledger: Ledger
    agents: ports.Agents
    cards: AgentCards

    async def list_conversations(self, room_id: str, ghost: str | None) -> list[Conversation]:
        """Return the conversations of one agent or all, if they can have background work."""
        known = await background.list_conversations(self.ledger, room_id)
        ghosts = list({one.ghost for one in known if ghost in (None, one.ghost)})
        cards = await asyncio.gather(*map(self.cards.find, ghosts))
        able = {
            name
            for name, card in zip(ghosts, cards, strict=True)
            if card is not None and card.has_background_work
        }
        return [one for one in known if one.ghost in able]

    async def may_have_work(self, room_id: str, ghost: str, event_id: str, sender: str) -> bool:
        conversations = await self.list_conversations(room_id, ghost)
        report = await self.ask(f"word {event_id}", Query(Action.LIST), conversations, sender)
        return bool(report.work or report.silent)

    async def ask(
        self,
        name: str,
        query: Query,
        conversations: Sequence[Conversation],
        sender: str,
        task: str = "",
    ) -> Report:
        """Send the query to each agent of these conversations."""
        by_ghost: dict[str, list[Conversation]] = {}
        for conversation in conversations:
            by_ghost.setdefault(conversation.ghost, []).append(conversation)
        results = await asyncio.gather(
            *(
                self._ask_agent(name, query, its_own[:CONVERSATIONS_MAX], sender, task)
                for its_own in by_ghost.values()
            )
        )
        report = Report()
        for ghost, found in zip(by_ghost, results, strict=True):
            if isinstance(found, TimeoutError):
                report.is_pending = True
            if isinstance(found, list):
                report.work += found
            else:
                report.silent.append(ghost)
        return report

    async def _ask_agent(
        self, name: str, query: Query, conversations: list[Conversation], sender: str, task: str
    ) -> list[Work] | TimeoutError | None:
        ghost = conversations[0].ghost
        context_ids = tuple(conversation.context_id for conversation in conversations)
        text = query.encode()
        message_id = hex_id("corral.bridge.work-query/1", name, ghost, text, *context_ids)
        chat = Chat(steer=True, conversations=context_ids, task=task)
        submission = build_query(ghost, sender, text, chat, message_id=message_id)
        timeout_s = LIST_TIMEOUT_S if query.action is Action.LIST else STOP_TIMEOUT_S
        try:
            async with asyncio.timeout(timeout_s):
                view = await self.exchange(submission)
        except TimeoutError as error:
            return error
        entries = _read_report(view) if view else None
        if entries is None:
            return None
        return [
            Work(conversations[entry.conversation], entry)
            for entry in entries
            if 0 <= entry.conversation < len(conversations)
        ]

    async def exchange(self, submission: ports.Submission) -> ports.TaskView | None:
        """Retry until the agent's task has ended, and return it. None if there is no such task."""
        delay_s = POLL_INITIAL_S
        task_id = ""
        while True:
            response: ports.GetResult | ports.SendResult
            if task_id:
                response = await self.agents.get(submission.agent, task_id)
            else:
                response = await self.agents.send(submission)
            if isinstance(response, ports.Task):
                task_id = response.view.task_id
                if response.view.state in ports.TASK_ENDED:
                    return response.view
            elif isinstance(response, ports.Refused | ports.AuthFailed | ports.TaskGone):
                return None
            await asyncio.sleep(delay_s)
            delay_s = min(delay_s * 2, POLL_MAX_S)


def build_query(
    ghost: str,
    user: str,
    text: str,
    chat: Chat,
    *,
    message_id: str = "",
    context_id: str | None = None,
) -> ports.Submission:
    """Return a query's message. It gets a new id by default, as a repeat gets the old report."""
    return ports.Submission(
        agent=ghost,
        message_id=message_id or new_uuid(),
        context_id=context_id,
        task_id=None,
        text=text,
        user=user,
        chat=chat,
    )


def read_reply(view: ports.TaskView | None) -> str:
    """Return the text of a query's reply, or nothing if the query was not completed."""
    if view is None or view.state is not ports.TaskState.COMPLETED:
        return ""
    return content.compose_reply(view.text, view.artifacts)[0]


def is_declined(view: ports.TaskView) -> bool:
    """Whether the runner does not know the query."""
    return view.state is ports.TaskState.REJECTED or view.notice == "approval_expired"


def _read_report(view: ports.TaskView) -> list[Entry] | None:
    if view.state is ports.TaskState.COMPLETED:
        return work.decode_report(read_reply(view))
    return [] if is_declined(view) else None  # a runner that declines knows of no such work
