"""A simulated operator that resolves held turns at random during the kills."""

import random
import time
from contextlib import suppress

from corral.core.errors import UnavailableError
from corral.demo.checker.evidence import Seen
from corral.demo.deployment import Deployment
from corral.demo.workload import Board
from corral.local.servers import wait

PACE_S = 0.2
ANSWER_TIMEOUT_S = 20.0
DECISIONS = ("release", "abandon", "leave")
WEIGHTS = (6, 3, 1)


class Operator:
    """Decides once for each `held` notice, and records the decision before sending it."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        self.deployment = deployment
        self.rng = rng
        self.released: dict[str, int] = {}
        self.abandoned: list[str] = []
        self._decided: set[str] = set()  # outbox ids of notices
        self._stopped = False

    def stop(self) -> None:
        self._stopped = True

    async def run(self) -> None:
        """Poll until stopped."""
        while not self._stopped:
            await self.work()
            await wait.at(time.monotonic() + PACE_S)

    async def work(self) -> int:
        """Decide on every new notice, and return their number."""
        new = [
            seen
            for seen in list(self.deployment.board.seen.values())
            if seen.outcome == "held" and seen.outbox_id not in self._decided
        ]
        for seen in new:
            self._decided.add(seen.outbox_id)
            await self._decide(seen)
        return len(new)

    async def _decide(self, seen: Seen) -> None:
        decision = self.rng.choices(DECISIONS, WEIGHTS)[0]
        if decision == "release":
            self.released[seen.turn_id] = self.released.get(seen.turn_id, 0) + 1
        elif decision == "abandon":
            self.abandoned.append(seen.turn_id)
        else:
            return
        expect_again(self.deployment.board, seen)

        async def said() -> bool:
            """Whether it is done or too late. The notice can precede the ledger's `held` state."""
            with suppress(OSError, ValueError, TimeoutError, UnavailableError):
                asked = {"turn_id": seen.turn_id}
                if (await self.deployment.control({"op": decision, **asked}))["ok"]:
                    return True
                answer = await self.deployment.control({"op": "turn", **asked})
                return bool(answer["ok"]) and answer["turn"]["state"] not in {"held", "replying"}
            return False

        with suppress(wait.WaitTimeoutError):
            await wait.until_async(said, ANSWER_TIMEOUT_S, f"the daemon to {decision} a turn")


def expect_again(board: Board, held: Seen) -> None:
    """Expect another outbox entry for a held turn, after an operator acts on it."""
    has_later_entry = any(
        seen.turn_id == held.turn_id and seen.added_ms >= held.added_ms and seen is not held
        for seen in board.seen.values()
    )
    if has_later_entry:
        return
    for sent in board.sent:
        if sent.source == held.source and sent.entry_id == held.in_reply_to:
            board.waiting[sent.source, sent.entry_id] = sent
