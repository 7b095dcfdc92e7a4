"""An in-process gateway and a stub for its agent.

`answer` makes the calls of the stream publisher and reader, so that protocol tests need no Redis.
`test_stream.py` has the tests with Redis.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from corral.core.system import sockets
from corral.gateway.domain import Answer, Delivery, Limits, State, Task, entry_key
from corral.gateway.server import Server, listening
from corral.gateway.service import Gateway

CLIENTS = {"ann": "anns-token", "bob": "bobs-token"}
AGENTS = {"scout": "looks around", "other": "another"}
ENDS = {
    "begin": State.WORKING,
    "say": State.COMPLETED,
    "ask": State.INPUT_REQUIRED,
    "fail": State.FAILED,
}


@contextlib.asynccontextmanager
async def gateway(folder: Path, *, limits: Limits | None = None) -> AsyncIterator[Gateway]:
    """Serves at `folder/socket`, with an agent that answers."""
    async with Gateway(folder / "gateway.db", limits=limits) as found:
        listener, _ = await asyncio.to_thread(sockets.listen, folder / "socket", "socket")
        server = Server(found, agents=AGENTS, clients=CLIENTS)
        agent = asyncio.create_task(answer(found))
        try:
            async with listening(server, listener):
                yield found
        finally:
            agent.cancel()
            await asyncio.gather(agent, return_exceptions=True)


async def answer(found: Gateway) -> None:
    """Passes each message on, and settles its task by the first word."""
    while True:
        await found.wait_for_delivery("scout")
        while taken := await found.take_deliveries("scout", 10):
            for one in taken:
                await found.mark_published(one)
                await settle(found, one)


async def settle(found: Gateway, one: Delivery) -> None:
    word, _, rest = one.text.partition(" ")
    if one.kind == "message" and word in ENDS:
        key, task_id = one.entry_key, one.task.task_id
        await found.apply_answer(
            Answer("scout", key, key, task_id, ENDS[word], rest, one.attachments)
        )


async def reply(found: Gateway, task: Task, state: State, text: str) -> bool:
    """Applies the agent's outbox entry for a task's first message, as the reader does."""
    key = entry_key(task.client, task.messages[0].message_id)
    return await found.apply_answer(Answer(task.agent, key, key, task.task_id, state, text))
