"""The end-to-end test cases and the user's actions in each."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from corral.bridge.matrix.messages import HOW_TO_ANSWER, PLACEHOLDER, is_question
from corral.demo.checker.mentions import Reply, collect_replies
from corral.demo.scenarios.mentions import GHOSTS
from corral.local.saying.conversation import label, related
from corral.local.servers import wait
from corral.local.servers.matrix_client import Event, shown, unless_down
from corral.local.stack.bridge import ghost_of
from tests.harness.chain.stack import AGENT, PATIENCE_S, ChainStack

CROSS: Final = "\N{CROSS MARK}"


@dataclass(frozen=True)
class Case:
    """`answers` has the prefix of each reply event. `entries` counts the agent's inbox entries."""

    says: str
    answers: tuple[str, ...]
    reply: str = ""  # to the agent's question
    cancels: bool = False
    entries: int = 1
    opens_gate: bool = True  # False if the test opens it

    def answered(self, told: Sequence[Reply]) -> bool:
        """Whether the room has the agent's reply, rather than a notice or nothing."""
        return bool(self.answers and told) and told[0].text.startswith(self.answers[0])

    def parts(self, told: Sequence[Reply]) -> int:
        """The number of events in the complete reply or notice."""
        return len(self.answers) if self.answered(told) else 1

    @property
    def waits(self) -> bool:
        """Whether the agent waits at the gate, which opens once the room has a placeholder."""
        return self.opens_gate and self.says.startswith("gate ")


PLAIN: Final = Case("hello", ("HELLO",))
GATE: Final = Case("gate {gate} done", ("DONE",))
LONG: Final = Case("long 8000 word", ("WORD", "WORD"))
ASK: Final = Case("ask which color?", ("BLUE",), reply="blue", entries=2)
CANCEL: Final = Case("gate {gate} never", (), cancels=True)


@dataclass
class Talk:
    """A simulated user who asks, reads, answers or cancels. `run` is a background task."""

    chain: ChainStack
    case: Case
    asked: str = ""
    ours: set[str] = field(default_factory=set)
    acted: set[str] = field(default_factory=set)

    async def begin(self) -> None:
        chain = self.chain
        text = self.case.says.format(gate=chain.gate)
        mention = [ghost_of(AGENT)]
        self.asked = await chain.person.say(chain.room_id, f"@{AGENT} {text}", mention=mention)
        self.ours.add(self.asked)

    async def run(self) -> None:
        while True:
            await unless_down(self.chain.person.sync())
            for event in self.events():
                if event["event_id"] not in self.acted:
                    self.acted.add(event["event_id"])
                    await self._act(event)

    def events(self) -> list[Event]:
        """The agent's events in this conversation."""
        found = []
        for event in self.chain.person.timeline.get(self.chain.room_id, []):
            fresh = event["sender"] == ghost_of(AGENT) and event["type"] == "m.room.message"
            if fresh and related(event) & self.ours:
                self.ours.add(event["event_id"])
                found.append(event)
        return found

    async def _act(self, event: Event) -> None:
        person, room_id = self.chain.person, self.chain.room_id
        text = shown(event)
        if text == PLACEHOLDER and self.case.cancels:
            await person.react(room_id, event["event_id"], CROSS)
        elif text == PLACEHOLDER and self.case.waits:
            await self.chain.open_gate()
        elif text.endswith(HOW_TO_ANSWER):
            await person.say(room_id, self.case.reply, reply_to=event["event_id"])

    def final_replies(self) -> list[Reply]:
        """The conversation's final messages: reply parts or notices."""
        replies = [
            event for event in self.events() if label(event) != "thread" and not is_question(event)
        ]
        return [one for one in collect_replies(replies, GHOSTS) if one.final]

    async def wait_for_reply(self) -> None:
        """Wait until the room has the complete reply or notice."""

        def whole() -> bool:
            told = self.final_replies()
            return len(told) >= self.case.parts(told)

        await wait.until_true(whole, PATIENCE_S, f"the end of {self.case.says!r} in the room")


@contextlib.asynccontextmanager
async def converse(chain: ChainStack, case: Case) -> AsyncIterator[Talk]:
    """Send the case's message, and run the user in the background inside this context."""
    talk = Talk(chain, case)
    await talk.begin()
    person = asyncio.create_task(talk.run())
    try:
        yield talk
    finally:
        person.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await person
