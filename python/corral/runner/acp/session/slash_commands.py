"""Tell an agent's command from a sentence that starts with one, such as "/logout returns 500".

An agent runs such a command, and drops the words that follow it.
"""

import asyncio
import contextlib
import re

from corral.core.shapes import as_list, as_object
from corral.runner.vendors.registry import find_vendor, is_shared_command

LIST_WAIT_S = 2.0
PREFIX = b"Message: "  # in the same block: Codex looks at the first one, and Claude at the last

_WITH_WORDS = re.compile(r"\s*/\s*(\S+)\s+\S")
_KNOWN_WITHOUT_INPUT = re.compile(
    "about|compact|context|cost|heapdump|help|init|insights|login|logout|reload-skills|skills"
    "|status|usage"
)


class SlashCommands:
    """The commands that one agent process has listed."""

    def __init__(self) -> None:
        self._has_input: dict[str, bool] = {}
        self._listed = asyncio.Event()

    def update(self, listed: object) -> None:
        self._has_input = {
            str(command.get("name")).lower(): command.get("input") is not None
            for command in map(as_object, as_list(listed))
        }
        self._listed.set()

    async def wait_for_list(self, prompt: bytes) -> None:
        """An agent lists its commands shortly after a session opens, or never."""
        if _find_name(prompt):
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._listed.wait(), LIST_WAIT_S)
            self._listed.set()  # wait only once for an agent that lists none

    def escape_sentence(self, prompt: bytes, agent_name: str) -> bytes:
        """Return the prompt, with `PREFIX` if the agent would mistake it for a command."""
        name = _find_name(prompt)
        if name is None or self._takes_words(name, agent_name):
            return prompt
        text = prompt.decode(errors="replace")
        if is_shared_command(text, find_vendor(agent_name), may_be_sentence=True):
            return prompt  # an alias, which the agent has not listed
        return PREFIX + prompt

    def _takes_words(self, name: str, agent_name: str) -> bool:
        """Whether the command may use the words after it. Without a list, assume that it does."""
        if self._has_input.get(name):
            return True
        if _KNOWN_WITHOUT_INPUT.fullmatch(name):
            return False
        if name in self._has_input:
            is_skill = name.startswith("$")
            return is_skill or find_vendor(agent_name).omits_command_input
        return not self._has_input


def _find_name(prompt: bytes) -> str | None:
    """Return the name of a leading slash command, but only if more words follow it."""
    match = _WITH_WORDS.match(prompt.decode(errors="replace"))
    return match[1].lower() if match else None
