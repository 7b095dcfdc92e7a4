"""The conversations of one source that may have a process, and the directories that they use."""

import asyncio
import secrets
from collections.abc import Callable
from pathlib import Path

from corral.runner.acp.conversation import Conversation
from corral.runner.storage.directories import Channel


class Roster:
    """A source's open conversations by session, and those that are closing."""

    def __init__(self) -> None:
        self.open: dict[str, Conversation] = {}
        self.is_in_terminal: Callable[[Path], bool] = lambda _: False
        self._closing: set[Conversation] = set()

    def free_session(self, conversation: Conversation) -> None:
        """Keep the conversation open under a key that no request has."""
        session = self._find_session(conversation)
        self.open[f"{session} {secrets.token_hex(8)}"] = self.open.pop(session)

    def mark_closing(self, conversation: Conversation) -> str:
        """Return the key under which it was open."""
        session = self._find_session(conversation)
        self.open.pop(session, None)
        self._closing.add(conversation)
        conversation.close().add_done_callback(lambda _: self._closing.discard(conversation))
        return session

    async def wait_for_closing(self) -> None:
        """Wait for closing processes, so that a new one overlaps with none of them."""
        if self._closing:
            await asyncio.wait([conversation.close() for conversation in self._closing])

    def list_live(self) -> list[Conversation]:
        return [*self.open.values(), *self._closing]

    def list_unclaimed(self) -> list[Conversation]:
        """Return the open conversations that no turn has, least recently used first."""
        unclaimed = [other for other in self.open.values() if not other.driver.state.is_claimed]
        return sorted(unclaimed, key=lambda other: other.driver.state.released_s or 0.0)

    def list_in_channel(self, channel: Channel) -> list[Conversation]:
        return [
            conversation
            for conversation in self.list_live()
            if conversation.workplace.channel.directory == channel.directory
        ]

    def has_process(self, channel: Channel) -> bool:
        return bool(self.list_in_channel(channel))

    def has_work(self, channel: Channel) -> bool:
        return any(not conversation.is_idle for conversation in self.list_in_channel(channel))

    def is_busy(self, directory: Path) -> bool:
        """Whether a terminal, or a conversation that is not idle, uses the directory."""
        if self.is_in_terminal(directory):
            return True
        present = [other for other in self.open.values() if other.directory == directory]
        return any(not other.is_idle for other in present)

    def has_writers(self, directory: Path) -> bool:
        """Whether a terminal or background work uses the directory."""
        if self.is_in_terminal(directory):
            return True
        present = [other for other in self.list_live() if other.directory == directory]
        return any(other.has_work() or other.driver.state.may_change_files for other in present)

    async def vacate(self, directory: Path) -> None:
        """Stop the idle agent that works in a directory, and wait until it is gone."""
        for conversation in list(self.open.values()):
            if conversation.directory == directory:
                conversation.retire()
        await self.wait_for_closing()

    def _find_session(self, conversation: Conversation) -> str:
        return next((key for key, other in self.open.items() if other is conversation), "")
