"""An in-process bridge: the real ledger and state machine, with a scripted agent and rooms."""

import asyncio
import contextlib
import random
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Self

from corral.bridge.incoming import Admitted, Classified
from corral.bridge.ledger.database import Ledger, Target
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.ledger.worker_lock import Session
from corral.bridge.worker.coordinator import Clients, Coordinator
from corral.bridge.worker.job.context import AgentPolicy, Policy
from corral.local.servers.wait import until_async, until_true
from tests.contract.bridge.ledger.kit import incoming
from tests.harness.bridge.peers import Contents, StubPeers

PATIENCE_S = 60.0
QUICK: Mapping[str, Any] = {
    "retry_initial_s": 0.05,
    "retry_max_s": 0.2,
    "placeholder_after_s": 30.0,
    "reconcile_timeout_s": 1.0,
    "lease_s": 20.0,
}


def make_coordinator(ledger, target, agent, rooms, policy, concurrency, access=None):
    homeserver = replace(rooms.homeserver(), access=access) if access else rooms.homeserver()
    return Coordinator(
        ledger,
        lambda on_work: Session(target, on_work),
        Clients(agent, rooms, Contents(), homeserver),
        policy,
        concurrency=concurrency,
        claim_interval_s=0.2,
        rng=random.Random(0),
    )


class Bridge:
    """`peers` may be shared by several; `policy` changes the quick defaults."""

    def __init__(
        self,
        target: Target,
        peers: StubPeers | None = None,
        *,
        agent: AgentPolicy | None = None,
        concurrency: int = 8,
        ghosts: tuple[str, ...] = ("scout", "other"),
        access: Any = None,
        **policy: Any,
    ) -> None:
        self.peers = peers or StubPeers()
        self.target = target
        self.policy = Policy(dict.fromkeys(ghosts, agent or AgentPolicy()), **{**QUICK, **policy})
        self.admission = LedgerAdmission(target, self.policy.limits)
        self.pool = Ledger(target, 8)
        self.coordinator = make_coordinator(
            self.pool, target, self.peers.agent, self.peers.rooms, self.policy, concurrency, access
        )
        self._task: asyncio.Task[None] | None = None
        self._txn = 0

    async def __aenter__(self) -> Self:
        await self.pool.__aenter__()
        self.start()
        return self

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self.coordinator.run())

    async def __aexit__(self, *_):
        await self.stop()
        await self.admission.close()
        await self.pool.__aexit__(None, None, None)

    async def stop(self) -> None:
        """Stop as a kill would, without releasing leases."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
        for running in list(self.coordinator._running.values()):
            running.task.cancel()
            await asyncio.wait({running.task})

    async def receive(self, *classified: Classified) -> Admitted:
        self._txn += 1
        return await self.admission.admit(incoming(f"t{id(self)}-{self._txn}", *classified))

    async def rows(self) -> list[Any]:
        return await self.pool.fetch("SELECT * FROM bridge_delegations ORDER BY seq")

    async def controls(self) -> list[tuple[str, str, str | None]]:
        rows = await self.pool.fetch(
            "SELECT kind, state, error_code FROM bridge_delegation_controls ORDER BY seq"
        )
        return [tuple(row) for row in rows]

    async def states(self) -> list[tuple[str, str | None]]:
        return [(row["state"], row["reason"]) for row in await self.rows()]

    async def quiet(self, count: int = 1) -> list[tuple[str, str | None]]:
        """Wait until reached are `count` jobs and all are finished, and return their states."""

        async def finished() -> bool:
            rows = await self.rows()
            return len(rows) >= count and all(
                row["terminal_at"] is not None and row["notice_pending"] is None for row in rows
            )

        await until_async(finished, PATIENCE_S, "every job to end")
        return await self.states()

    async def reaches(self, state: str) -> None:
        async def reached() -> bool:
            return state in [row["state"] for row in await self.rows()]

        await until_async(reached, PATIENCE_S, f"a job in {state}")

    async def wait_for_failures(self, count):
        failed = f"SELECT bool_or(failures >= {count}) FROM bridge_delegations"
        await until_async(lambda: self.pool.fetchval(failed), PATIENCE_S, f"{count} failures")

    async def wait_for_question(self, number=1):
        questions = self.peers.rooms.questions
        return (await until_true(lambda: questions()[number - 1 :], PATIENCE_S, "a question"))[0]

    async def wait_until_stored(self, question):
        """The ledger learns a question's event id only after the room shows it."""
        stored = "SELECT true FROM bridge_delegation_controls WHERE event_id = $1"
        await until_async(
            lambda: self.pool.fetchval(stored, question.event_id), PATIENCE_S, "the question's id"
        )

    async def answer(self, text="blue", *, question=1, **fields):
        asked = await self.wait_for_question(question)
        return await self.receive(self.peers.rooms.answer(asked, text, **fields))
