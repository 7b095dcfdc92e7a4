"""Tell the people who have no chat with an agent's account yet how to begin one."""

import asyncio
import json
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from corral.bridge.settings import BridgeSettings
from corral.core import files
from corral.core.errors import CorralError
from corral.local.servers.redis import write_private

RECORD_FILE: Final = "answered.json"  # who has answered each account's invitation
TIMEOUT_S: Final = 5.0


def format_steps(settings: BridgeSettings, answered: Mapping[str, Collection[str]]) -> list[str]:
    steps = []
    for name, agent in settings.agents.items():
        if waiting := _list_waiting(settings, name, answered):
            steps.append(f"as {' or '.join(waiting)}, accept the invitation from {agent.account}")
        elif not settings.list_people(name):
            steps.append(f"start a direct chat with {agent.account}")
    if not steps:
        return []
    lines = [f"  {step}, and write: hello" for step in steps]
    return ["On your phone, or in any Matrix app:", *lines]


async def find_answered(settings: BridgeSettings, directory: Path) -> dict[str, list[str]]:
    """Return the people by account. The homeserver is asked only about those not yet recorded."""
    answered: dict[str, list[str]] = {}
    with suppress(CorralError):
        answered = files.read_config(directory / RECORD_FILE)
    if not any(_list_waiting(settings, name, answered) for name in settings.agents):
        return answered

    # These load the whole bridge, which most starts avoid.
    from corral.bridge.account.invitations import has_answered
    from corral.bridge.service import open_rooms

    with suppress(CorralError, OSError):  # includes the timeout
        async with asyncio.timeout(TIMEOUT_S), open_rooms(settings) as client:
            for name, agent in settings.agents.items():
                for person in _list_waiting(settings, name, answered):
                    if await has_answered(client, name, person):
                        answered.setdefault(str(agent.account), []).append(person)
    return answered


def record_answered(directory: Path, answered: Mapping[str, list[str]]) -> None:
    write_private(directory / RECORD_FILE, json.dumps(answered))


def _list_waiting(
    settings: BridgeSettings, agent: str, answered: Mapping[str, Collection[str]]
) -> list[str]:
    known = answered.get(str(settings.agents[agent].account), ())
    return [person for person in settings.list_people(agent) if person not in known]
