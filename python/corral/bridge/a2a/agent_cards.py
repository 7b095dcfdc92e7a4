"""Find out which commands an agent has, without letting an offline agent hold up intake."""

import asyncio
import contextlib
from typing import Final

from corral.bridge import ports

TIMEOUT_S: Final = 2.0  # all rooms wait meanwhile
RETRY_S: Final = 0.5


class AgentCards:
    def __init__(self, agents: ports.Agents | None = None) -> None:
        self._agents = agents
        self._known: dict[str, ports.Card] = {}

    async def find(self, ghost: str) -> ports.Card | None:
        """Return the agent's card, or else the last one that was found."""
        if self._agents is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(TIMEOUT_S):
                    card = await self._agents.card(ghost)
                if isinstance(card, ports.Card):
                    self._known[ghost] = card
        return self._known.get(ghost)

    async def wait_for(self, ghost: str) -> ports.Card:
        """Return the agent's card. If none was ever found, wait until the agent is online."""
        card = await self.find(ghost)
        while card is None:
            await asyncio.sleep(RETRY_S)
            card = await self.find(ghost)
        return card

    async def uses_table(self, ghost: str) -> bool:
        """Whether the agent is known to have no commands but Corral's. A script may have any."""
        card = await self.find(ghost)
        return card is not None and card.uses_command_table
