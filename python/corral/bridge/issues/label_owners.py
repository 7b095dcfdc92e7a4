"""Find the person and the chat that an issue is done for when a label hands it over."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Final

from corral.bridge.issues.label_events import OwnersChat, name_sighting
from corral.bridge.issues.looks import IssueLooks
from corral.bridge.issues.terms import AgentChat, TermsReader
from corral.bridge.ledger.background import AccessCheck
from corral.bridge.ports import Forbidden, Problem
from corral.core.wire.issue_terms import Terms, TermsQuery
from corral.core.wire.issues import LabelEvent, LabelKind

NO_OWNER: Final = "issue_owner_not_set"


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelOwners:
    """`resolve_room` takes a ghost and a user id, and returns their direct chat."""

    defaults: Mapping[str, str | None]  # by agent
    resolve_room: Callable[[str, str], Awaitable[str | Problem]]
    refusal: AccessCheck
    plain_direct_chats: bool
    terms: TermsReader

    async def find_chat(self, ghost: str, event: LabelEvent) -> OwnersChat | str | Problem:
        """Return the owner's chat, the reason why there is none, or a problem that may pass."""
        owner = event.owner or self.defaults.get(ghost)
        if not owner or event.kind is LabelKind.REMOVED:  # a waiting task knows its own chat
            return NO_OWNER
        room_id = await self.resolve_room(ghost, owner)
        if isinstance(room_id, Forbidden):
            return f"issue_owner_{room_id.code}"
        if not isinstance(room_id, str):
            return room_id
        if why := self.refusal(owner, room_id, ghost):
            return f"issue_owner_{why}"
        chat = OwnersChat(owner, room_id, self.plain_direct_chats)
        return await self._ask_agent(ghost, event, chat) if event.kind is LabelKind.ADDED else chat

    async def _ask_agent(
        self, ghost: str, event: LabelEvent, chat: OwnersChat
    ) -> OwnersChat | Problem:
        agent_chat = AgentChat(ghost, chat.owner, chat.room_id, chat.room_id)
        query = TermsQuery(event.repository, event.project)
        terms = await self.terms.read(name_sighting(event), agent_chat, query)
        if isinstance(terms, Terms):
            entry = await IssueLooks(self.terms.queries).look_at_label(ghost, chat.owner, event)
            return chat._replace(model=terms.model, entry=entry)
        return chat if terms is None else terms
