"""The Markdown of `!help`, made from the table of commands. No I/O."""

from typing import Final

from corral.bridge.ports import Card
from corral.core.chat.commands import (
    COMMANDS,
    DROP,
    ISSUE,
    ISSUES,
    PULLS,
    AgentKind,
    Command,
    Group,
)

_IN_DIRECT_CHAT: Final = "Just write to me."
_IN_GROUP: Final = "Mention `{handle}`, or reply to me."
_ANSWERS: Final = "- **yes** or **no**: answer my question, in a reply to it"


def format_help(handle: str, card: Card | None, *, is_direct: bool) -> str:
    """List what this agent can do. Without its card, that is what the bridge does for any agent."""
    kind = AgentKind.OTHER
    if card and card.agent_kind:
        kind = card.agent_kind
    missing = card.missing_commands if card else ()
    if not (card and card.follows_pulls):
        missing += (PULLS.name,)
    if not (card and card.issue_processes):
        missing += (ISSUE.name, ISSUES.name, DROP.name)
    offered = [
        command
        for command in COMMANDS
        if command.is_in_help and kind in command.agents and command.name not in missing
    ]
    paragraphs = [_IN_DIRECT_CHAT if is_direct else _IN_GROUP.format(handle=handle)]
    for group in Group:
        lines = [_format_line(command) for command in offered if command.group is group]
        if group is Group.BASICS and kind is not AgentKind.CHAT:  # that one asks nothing
            lines.insert(0, _ANSWERS)
        if lines and group.value:
            paragraphs.append(f"**{group.value}**")
        if lines:
            paragraphs.append("\n".join(lines))
    return "\n\n".join(paragraphs)


def _format_line(command: Command) -> str:
    return f"- {command.format_usage()}: {command.help}"
