"""One mention of an agent in a Matrix room, and the events with which the agent replies."""

from dataclasses import dataclass, field

from corral.bridge.matrix.messages import (
    CONTINUED,
    OUR_ID,
    PARTIAL,
    PLACEHOLDER,
    SEPARATE,
    is_question,
)
from corral.local.saying.output import Output, choose_answer
from corral.local.servers.matrix_client import Event, Person, replies_to, shown
from corral.local.stack.bridge import AGENT_NAME, SERVER_NAME

FILE_TYPES = ("m.file", "m.image", "m.audio", "m.video")


@dataclass
class Conversation:
    """One mention of the agent, and the agent's events that relate to it."""

    person: Person
    room_id: str
    answer: str | None
    cancel: bool
    timeout_s: float
    agent: str = AGENT_NAME
    server_name: str = SERVER_NAME
    asked: str = ""  # the event id of the last mention
    request: str = ""  # the same, or the id of the request whose question that mention answered
    output: Output = field(default_factory=Output)
    post_id: str = ""  # the bridge's own id of the last event
    _ours: set[str] = field(default_factory=set)
    _printed: set[str] = field(default_factory=set)

    @property
    def ghost(self) -> str:
        return f"@{self.agent}:{self.server_name}"

    async def hold(self, text: str) -> str:
        """Send the mention, print each related event, and return the last text."""
        content = {"msgtype": "m.text", "body": f"@{self.agent} {text}", SEPARATE: True}
        mention = {"m.mentions": {"user_ids": [self.ghost]}}
        asked = await self.person.send(self.room_id, content | mention)
        self.asked = self.request = self.output.message_id = asked
        self._ours = {asked}
        self._printed = set()
        return await self.listen()

    async def listen(self) -> str:
        """Print each related event until one may be the last, and return its text."""
        while True:
            event = await self._next()
            self.post_id = event["content"].get(OUR_ID, "")
            self._printed.add(event["event_id"])
            self._ours.add(event["event_id"])
            body = shown(event)
            is_file = event["content"].get("msgtype") in FILE_TYPES
            is_progress = label(event) == "thread" or PARTIAL in event["content"]
            is_final = not (is_progress or body == PLACEHOLDER or is_question(event))
            self.output.add("attachment" if is_file else label(event), body, is_final=is_final)
            if body == PLACEHOLDER:
                if self.cancel:
                    await self.person.react(self.room_id, event["event_id"], "\N{CROSS MARK}")
            elif is_question(event):
                answer = choose_answer(self.answer, body, self.output)
                if answer is None:
                    return body
                await self.person.say(
                    self.room_id, answer, reply_to=event["event_id"], thread=_thread_root(event)
                )
            elif is_final and CONTINUED not in event["content"]:
                return body

    def follow(self, request: str, placeholder: str | None) -> None:
        """The mention answered a question, so the reply will relate to an earlier request."""
        seen = [event["event_id"] for event in self.person.timeline.get(self.room_id, ())]
        if self.asked in seen:
            self.request = request
            self._printed.update(seen[: seen.index(self.asked)])
            self._ours.update(event_id for event_id in (request, placeholder) if event_id)

    async def _next(self) -> Event:
        """Wait for the agent's next event that relates to one of this conversation."""

        def wanted(event: Event) -> bool:
            if event["sender"] != self.ghost or event["event_id"] in self._printed:
                return False
            return event["type"] != "m.reaction" and bool(related(event) & self._ours)

        return await self.person.until(self.room_id, wanted, "an answer", self.timeout_s)


def related(event: Event) -> set[str]:
    """Return the ids of the events that this one relates to."""
    relation = event.get("content", {}).get("m.relates_to", {})
    return {event_id for event_id in (relation.get("event_id"), replies_to(event)) if event_id}


def _thread_root(event: Event) -> str | None:
    return event["content"]["m.relates_to"]["event_id"] if label(event) == "thread" else None


def label(event: Event) -> str:
    kind = event["content"]["m.relates_to"].get("rel_type")
    return {"m.replace": "edit", "m.thread": "thread"}.get(str(kind), "reply")
