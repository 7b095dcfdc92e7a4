"""A person's chat with the stub agent of a `BacklogStack`, which times the answers."""

import itertools
import time

from corral.local.servers import wait
from corral.local.stack.bridge import ghost_of
from tests.harness.bridge.nio_person import shown
from tests.harness.chain.stack import AGENT

GHOST = ghost_of(AGENT)


class Chat:
    def __init__(self, person, room_id):
        self._person = person
        self._room_id = room_id
        self._numbers = itertools.count()

    async def time_reply(self, text, answer):
        """Return the seconds until a new message contains `answer`."""
        earlier = len(self._person.messages(self._room_id, GHOST))

        def has_answered():
            new = self._person.messages(self._room_id, GHOST)[earlier:]
            return any(answer in shown(message)["body"] for message in new)

        started_s = time.monotonic()
        await self._person.say(self._room_id, text)
        await self._person.until(has_answered, f"the answer to {text}")
        return time.monotonic() - started_s

    async def time_echo_ms(self, pause_s):
        await wait.at(time.monotonic() + pause_s)
        word = f"echo-{next(self._numbers)}-end"
        return await self.time_reply(f"sh echo {word}", word) * 1000
