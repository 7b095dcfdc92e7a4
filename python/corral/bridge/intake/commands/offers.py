"""Turn `accept` or `decline`, in reply to a hand-off's offer, into its command."""

from corral.bridge.intake.parsing import quotes
from corral.bridge.intake.stages.facts import Batch, Facts, find_direct_partner
from corral.core.chat.spelling import complete_offer_reply


async def complete_reply(batch: Batch, facts: Facts) -> Facts:
    """Without a quote, the word counts only if nothing else was asked since the offer."""
    message = facts.message
    command = complete_offer_reply(facts.text, is_quoting=message.reply_to is not None)
    if command is None or message.thread_root or quotes.extract_attachments(message.content):
        return facts
    ghost = find_direct_partner(await batch.get_room(message.room_id), facts.event)
    if ghost is None:
        return facts
    requests = await batch.list_open_requests(message.room_id, message.sender)
    if message.reply_to is None and any(link.asking for link in requests):
        return facts
    if not await batch.store.follows_offer(message.room_id, message.sender, message.reply_to):
        return facts
    if not await batch.cards.uses_table(ghost):
        return facts
    return await batch.gather_facts(facts.event, message, command, facts.mentioned)
