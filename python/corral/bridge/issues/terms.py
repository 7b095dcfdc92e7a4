"""Ask an agent's runner on what terms a chat's issue tasks run: its model, mode and project."""

import asyncio
from dataclasses import dataclass
from typing import Final, NamedTuple

from corral.bridge import ports
from corral.bridge.a2a.queries import Queries, build_query, read_reply
from corral.bridge.ledger.issue_tasks.issue_commands import SQL
from corral.bridge.matrix.chats import describe_query
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.core.ids import hex_id
from corral.core.wire.issue_terms import Terms, TermsQuery, decode_terms

TIMEOUT_S: Final = 20.0
ATTEMPTS_MAX: Final = 3  # a runner that is killed fails the query that it has


class AgentChat(NamedTuple):
    """A person's chat with an agent."""

    ghost: str
    owner: str
    room_id: str
    context_key: str


@dataclass(frozen=True, slots=True)
class TermsReader:
    queries: Queries
    directory: RoomDirectory

    async def read(
        self, name: str, chat: AgentChat, query: TermsQuery
    ) -> Terms | ports.Problem | None:
        """Return None if the agent states no terms. A query with the same `name` is a repeat."""
        card = await self.queries.cards.find(chat.ghost)
        if card is None or not card.issue_processes:  # it would take the query for a request
            return None
        room = await self.directory.get(chat.room_id)
        if not isinstance(room, Room):
            return None if isinstance(room, ports.Forbidden) else room
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await self._ask(name, chat, room, query)
        except TimeoutError:
            return ports.Unreachable("agent_silent")

    async def _ask(self, name: str, chat: AgentChat, room: Room, query: TermsQuery) -> Terms | None:
        conversation = await self.queries.ledger.fetchrow(
            SQL["conversation"], chat.context_key, chat.ghost, None
        )
        lineage = conversation["lineage"] or ""
        facts = describe_query(chat.ghost, chat.context_key, chat.room_id, room, lineage)
        identity = (name, chat.ghost, conversation["context_id"] or "", facts.encode())
        for attempt in range(ATTEMPTS_MAX):
            submission = build_query(
                chat.ghost,
                chat.owner,
                query.encode(),
                facts,
                message_id=hex_id("corral.bridge.terms-query/1", *identity, str(attempt)),
                context_id=conversation["context_id"],
            )
            view = await self.queries.exchange(submission)
            if view is None or view.state is ports.TaskState.REJECTED:  # as by release 0.11
                return None
            if view.state is ports.TaskState.COMPLETED:
                return decode_terms(read_reply(view))
        return None
