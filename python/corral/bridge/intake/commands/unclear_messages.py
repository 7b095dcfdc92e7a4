"""Find out why a message cannot run as it is written. Its sender gets a hint, and nothing runs."""

from typing import Final

from corral.bridge.chat.room_text import RoomText, find_misplaced_command
from corral.bridge.intake.parsing import message_types
from corral.bridge.intake.stages.facts import Batch, Facts
from corral.core.chat.commands import AgentKind, Command

_MISPLACED: Final = (
    "Nothing was run, because `{}` cannot follow another command. "
    "Send each command in a message of its own."
)
_UNREADABLE: Final = "I cannot read this kind of message, so nothing was run. Send text or a file."


async def explain_message(batch: Batch, facts: Facts, ghost: str) -> str | None:
    """Return the hint's Markdown, or None if the message can run."""
    if not facts.text and message_types.is_extension(facts.message.content):
        return _UNREADABLE
    return await explain_misplaced_command(batch, facts.typed, ghost)


async def explain_misplaced_command(batch: Batch, typed: RoomText, ghost: str) -> str | None:
    """Return the hint for a message in which one of the bridge's commands would not count."""
    command = await _find_misplaced(batch, typed, ghost)
    return _MISPLACED.format(command.spellings[0]) if command else None


async def _find_misplaced(batch: Batch, typed: RoomText, ghost: str) -> Command | None:
    if typed.is_for_bridge and typed.has_prefix:
        return typed.command
    command = find_misplaced_command(typed)
    if command is None:
        return None
    # A script has none of the runner's commands, so all of the message is its text.
    card = await batch.cards.find(ghost)
    return None if card and card.agent_kind is AgentKind.OTHER else command
