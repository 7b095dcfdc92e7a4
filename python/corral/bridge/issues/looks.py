"""Have an agent's runner look at issues on the forge, outside any chat."""

import asyncio
from dataclasses import dataclass
from typing import Final

from corral.bridge import ports
from corral.bridge.a2a.queries import Queries, build_query, read_reply
from corral.bridge.ledger.issue_tasks import blockers
from corral.core.wire import issues as wire
from corral.core.wire.chats import Chat
from corral.core.wire.issue_looks import LookQuery
from corral.core.wire.issues import Entry, LabelEvent, Report

TIMEOUT_S: Final = 60.0
_DECLINED: Final = Report(refusal="declined")


@dataclass(frozen=True, slots=True)
class IssueLooks:
    queries: Queries

    async def look(self, ghost: str, user: str, query: LookQuery) -> Report | None:
        """Return None if the agent is silent. One that cannot look, as in 0.11, has a refusal."""
        card = await self.queries.cards.find(ghost)
        if card is None:
            return None
        if not card.issue_processes:  # it would take the query for a request
            return _DECLINED
        submission = build_query(ghost, user, query.encode(), Chat(steer=True))
        try:
            async with asyncio.timeout(TIMEOUT_S):
                view = await self.queries.exchange(submission)
        except TimeoutError:
            return None
        if view and view.state is ports.TaskState.REJECTED:
            return _DECLINED
        return wire.decode_report(read_reply(view))

    async def look_at_label(self, ghost: str, user: str, event: LabelEvent) -> Entry | None:
        """Return a labelled issue's facts. Without them, only the look at its start applies."""
        async with self.queries.ledger.connection() as connection:
            numbers = [event.number]
            pulls = await blockers.list_other_pulls(connection, ghost, event.repository, numbers)
        query = LookQuery(event.project, event.repository, {event.number: ()} | pulls)
        report = await self.look(ghost, user, query)
        return report.entries[0] if report and report.entries else None
