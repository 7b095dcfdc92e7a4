"""What a prompt asks of an ACP runner, and what remains for its agent. No I/O."""

from typing import NamedTuple

from corral.core.chat import commands
from corral.core.chat.commands import Command, Handler
from corral.core.chat.grammar import Call
from corral.core.chat.spelling import parse_prompt


class Order(NamedTuple):
    """A parsed prompt. `/clear` and `!project` apply first, then `calls`, and then `text` is sent.

    `project` is None without `!project`, and empty if that names none.
    """

    clears: bool
    project: str | None
    calls: tuple[Call, ...]
    text: bytes

    @property
    def last_command(self) -> Command | None:
        return self.calls[-1].command if self.calls else None

    @property
    def only_call(self) -> Call | None:
        """The call that is the whole prompt, if one is."""
        is_alone = len(self.calls) == 1 and not (self.has_move or self.text)
        return self.calls[0] if is_alone else None

    @property
    def needs_process(self) -> bool:
        return bool(self.text) or any(call.command.needs_process for call in self.calls)

    @property
    def has_move(self) -> bool:
        """Whether it may change the conversation's session or folder."""
        return self.clears or self.project is not None


def parse_order(prompt: bytes) -> Order:
    parsed = parse_prompt(prompt.decode(errors="surrogateescape"))
    project = parsed.find(commands.PROJECT)
    moves = (commands.CLEAR, commands.PROJECT)  # these have their own fields
    calls = tuple(
        call
        for call in parsed.calls
        if call.command.handler is Handler.RUNNER and call.command not in moves
    )
    rest = parsed.format_without(lambda command: command.handler is Handler.RUNNER)
    return Order(
        clears=parsed.find(commands.CLEAR) is not None,
        project=project.argument if project else None,
        calls=calls,
        text=rest.encode(errors="surrogateescape"),
    )
