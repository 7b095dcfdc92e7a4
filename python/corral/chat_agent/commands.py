"""The chat agent's replies to commands such as `/model`, which never reach the model."""

from corral.chat_agent.history import Exchange
from corral.core.chat import commands
from corral.core.chat.commands import Command
from corral.core.chat.spelling import parse_prompt


def run_command(prompt: str, model: str, history: list[Exchange]) -> str | None:
    """Return the reply to a command, or None if the prompt is for the model."""
    parsed = parse_prompt(prompt)
    replies = [
        _answer_command(call.command, model, history)
        for call in parsed.calls
        if call.command is not commands.PLAN  # a model can plan without a mode
    ]
    if replies and parsed.request:
        replies.append(commands.NOT_RUN)
    return "\n\n".join(replies) or None


def _answer_command(command: Command, model: str, history: list[Exchange]) -> str:
    if command is commands.MODEL:
        return f"The model is `{model}`. It cannot be changed here; the operator chooses it."
    if command is commands.USAGE:
        usage = history[-1].get("usage") if history else None
        last = f"Last turn: {usage}" if usage else "The server has reported no token usage"
        return f"- {last}\n- Exchanges in the history: {len(history)}"
    if command is commands.COMPACT:
        return "`/compact` is not supported. Old messages are dropped when the context is full."
    return f"`{command.spellings[0]}` is not supported by this chat agent."
