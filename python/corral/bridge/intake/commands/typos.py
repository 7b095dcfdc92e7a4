"""Correct a command as a phone types it, and answer a near miss without calling the agent.

A script or another A2A agent may have commands of its own, so it gets such text unchanged.
"""

from dataclasses import replace
from typing import Final

from corral.bridge import ids
from corral.bridge.incoming import NoticeKind, RoomNotice
from corral.bridge.intake.parsing import quotes
from corral.bridge.intake.stages import recipients
from corral.bridge.intake.stages.facts import Batch, Facts, find_direct_partner
from corral.core.chat.commands import BY_SPELLING
from corral.core.chat.spelling import correct_spelling, find_near_misses, is_call_for_help

# The message that these reply to has not reached an agent, so an edit can still correct it.
HINTS: Final = (NoticeKind.NEAR_MISS, NoticeKind.PLAIN_HELP)
_NEAR_MISS: Final = "Did you mean {}? Nothing was run. To send it as a message, put it in quotes."


async def correct_command(batch: Batch, facts: Facts) -> Facts:
    """Return the facts of the corrected message, if that is for agents that use the table."""
    text = correct_spelling(facts.text)
    if text == facts.text:
        return facts
    corrected = await batch.gather_facts(facts.event, facts.message, text, facts.mentioned)
    for recipient in recipients.find_recipients(corrected, batch.ghosts, batch.rules):
        if not await batch.cards.uses_table(recipient.ghost):
            return facts
    return corrected


async def find_hint(batch: Batch, facts: Facts, ghost: str) -> RoomNotice | None:
    """Return the reply to a whole message that narrowly misses a command."""
    near = find_near_misses(facts.text)
    if not (near or await _wants_help(batch, facts, ghost)):
        return None
    card = await batch.cards.find(ghost)
    if card is None or not card.uses_command_table:
        return None
    if quotes.extract_attachments(facts.message.content):
        return None  # the text is a file's caption
    if not near:
        return _make_notice(NoticeKind.PLAIN_HELP, facts, ghost)
    offered = [
        f"`{spelling}`" for spelling in near if card.agent_kind in BY_SPELLING[spelling].agents
    ]
    if not offered:
        return None
    return make_hint(facts, ghost, _NEAR_MISS.format(" or ".join(offered)))


def make_hint(facts: Facts, ghost: str, body: str) -> RoomNotice:
    """Return the reply to a message of which nothing has run."""
    return replace(_make_notice(NoticeKind.NEAR_MISS, facts, ghost), body=body)


async def _wants_help(batch: Batch, facts: Facts, ghost: str) -> bool:
    """In a reply, or while a question is open, the word is about that."""
    message = facts.message
    if not is_call_for_help(facts.text) or message.reply_to:
        return False
    if find_direct_partner(await batch.get_room(message.room_id), facts.event) != ghost:
        return False
    requests = await batch.list_open_requests(message.room_id, message.sender)
    return not any(link.asking for link in requests)


def _make_notice(kind: NoticeKind, facts: Facts, ghost: str) -> RoomNotice:
    """It has an id of its own, because the edited message may get a command's reply too."""
    message = facts.message.to(ghost, "")
    notice_id = ids.room_notice(kind, message.event_id, ghost)
    return replace(RoomNotice.in_reply(kind, message), notice_id=notice_id)
