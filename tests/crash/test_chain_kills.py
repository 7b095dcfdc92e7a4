"""Kill a mention's path at each crash point between the room and the agent.

The process that reaches the point gets SIGKILL. While it is down, `corral trace` must report the
message's position correctly. After the restart the room has one reply or notice, the agent has
started at most once per message, every ledger is in a terminal state, and the trace is complete.
Separate crash tests cover each process with every victim and policy.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace

import pytest
import pytest_asyncio

from corral.bridge import crashpoints as bridge
from corral.cowboy import crashpoints as cowboy
from corral.gateway import crashpoints as gateway
from corral.local.servers import wait
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import DAEMON, RUNNER
from corral.local.stack.gateway import GATEWAY
from tests.harness import postgres
from tests.harness.armed import known_points
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.cases import ASK, CANCEL, GATE, LONG, PLAIN, Case, Talk, converse
from tests.harness.chain.checker import (
    ANSWER,
    ASKED,
    COMPLETE,
    DECIDED,
    DISPATCHED,
    NOT_RUN,
    NOTICE,
    QUEUED,
    SHOWN,
    TAKEN,
    UNASKED,
    UNTOLD,
    WHOLE,
    Position,
    check_final_trace,
    check_outcome,
    check_trace,
    wait_for_job,
    wait_for_tasks,
    wait_until_forwarded,
    wait_until_idle,
)
from tests.harness.chain.stack import PATIENCE_S, ChainStack
from tests.harness.inbound.boundaries import (
    ACP,
    FETCHED,
    HANDED_OVER,
    KEPT_FILES,
    LATE,
    MOVES,
    PROJECTS,
    VOICE,
)


@dataclass(frozen=True)
class Kill:
    """`first`: another kill without which the point is not passed; it is of the same process, then
    started with the point armed, or of another one. `down`: who is not there when it is asked.
    `stands`: None where the rest of the way is a race with the kill."""

    point: str
    stands: Position | None
    case: Case = PLAIN
    ends: frozenset[str] = ANSWER
    nth: int = 1
    first: str = ""
    down: str = ""
    process: str = ""

    @property
    def victim(self) -> str:
        return self.process or owner(self.point)

    @property
    def name(self) -> str:
        return f"{self.point}-{self.process}" if self.process else self.point


def owner(point: str) -> str:
    return {"bridge": BRIDGE, "gateway": GATEWAY, "runner": RUNNER}.get(
        point.partition(".")[0], DAEMON
    )


GONE = "runner.go.written"  # its death there leaves a run of which nobody knows the outcome
# The agent replies after the kill. A quick reply would come in the response to `SendMessage`.
SLOW = replace(GATE, opens_gate=False)
KILLS = (
    Kill(bridge.INTAKE, QUEUED),
    Kill(bridge.CLAIMING, QUEUED),
    Kill(bridge.CLAIMED, QUEUED),
    Kill(bridge.PREPARED, Position("message", "its outcome is unknown")),
    Kill(bridge.CALLED, TAKEN),
    Kill(bridge.NOT_SENT, Position("message", NOT_RUN), down=GATEWAY),
    Kill(bridge.TASK, TAKEN, SLOW),
    Kill(bridge.POLLED, TAKEN, SLOW),
    Kill(bridge.RESULT, DECIDED),
    Kill(bridge.REPLY_SENT, DECIDED),
    Kill(bridge.REPLY, SHOWN),
    Kill(bridge.PLACEHOLDER_SENT, TAKEN, GATE),
    Kill(bridge.PLACEHOLDER, TAKEN, GATE),
    Kill(bridge.PIN_SENT, TAKEN, GATE),
    Kill(bridge.EDIT_SENT, DECIDED, GATE),
    Kill(bridge.UNPIN_SENT, SHOWN, GATE),
    Kill(bridge.PART_SENT, SHOWN, LONG),
    Kill(bridge.PART, SHOWN, LONG),
    Kill(bridge.FINISHING, SHOWN),
    Kill(bridge.FINISHED, COMPLETE),
    Kill(bridge.ASKED, ASKED, ASK),
    Kill(bridge.QUESTION, ASKED, ASK),
    Kill(bridge.QUESTION_SENT, ASKED, ASK),
    Kill(bridge.CONTROLLED, Position("answer", "is recorded, and was not passed on yet"), ASK),
    # After those of the pin and of the question.
    Kill(bridge.CONTROL_PREPARED, Position("answer", "may have been passed on"), ASK, nth=3),
    Kill(bridge.ANSWER_CALLED, Position("answer", "may have been passed on"), ASK),
    Kill(bridge.CANCEL_CALLED, TAKEN, CANCEL, NOTICE),
    # If the publisher was already waiting, this commit has also marked the entry as possibly sent.
    Kill(gateway.SENT, Position("task", "the agent's inbox")),
    Kill(gateway.ADDED, UNTOLD),
    Kill(gateway.PUBLISHED, UNTOLD),
    Kill(gateway.READ, UNTOLD),
    Kill(gateway.SETTLED, TAKEN),
    Kill(gateway.CANCELED, DISPATCHED, CANCEL, NOTICE),
    Kill(gateway.SWEPT, None, first=gateway.SENT),
    Kill(cowboy.READ, UNASKED),
    Kill(cowboy.DRAIN, UNASKED, first=cowboy.READ),
    Kill(cowboy.ATTACHED, UNASKED, first=cowboy.RECEIVED),
    Kill(cowboy.TICK, None),
    Kill(cowboy.RECEIVED, UNASKED),
    Kill(cowboy.DISPATCHED, UNASKED),
    Kill(cowboy.PREPARE, UNASKED),
    Kill(cowboy.PREPARED, UNASKED),
    Kill(cowboy.STARTED, UNASKED),
    Kill(cowboy.GO, UNASKED),
    Kill(cowboy.RESULT, UNASKED),
    Kill(cowboy.REPLYING, UNASKED),
    Kill(cowboy.OUTBOX, COMPLETE),
    Kill(cowboy.SETTLE, None),  # it may be that of the acknowledgement, or of the answer
    Kill(cowboy.ACK, None),
    Kill(cowboy.SETTLED, None),
    Kill(cowboy.FORGET, None),
    Kill(cowboy.TRIM_BEFORE, None),
    Kill(cowboy.TRIM_DONE, None),
    Kill(cowboy.INTERRUPTED, UNASKED, ends=NOTICE, first=GONE),
    Kill(cowboy.CANCEL, None, CANCEL, NOTICE),
    Kill("runner.prepare.received", DISPATCHED),
    Kill("runner.prepared.recorded", DISPATCHED),
    Kill("runner.prepared.sent", DISPATCHED),
    Kill("runner.go.recorded", DISPATCHED, ends=NOTICE),
    Kill(GONE, DISPATCHED, ends=NOTICE),
    Kill("runner.run.over", DISPATCHED, ends=NOTICE),
    Kill("runner.result.held", DISPATCHED, ends=NOTICE),
    Kill("runner.result.sent", None, ends=ANSWER | NOTICE),  # the daemon may have it
    Kill("runner.forget.done", COMPLETE),
    Kill("runner.recover.before", DISPATCHED, ends=NOTICE, first=GONE),
    Kill("runner.recover.killed", DISPATCHED, ends=NOTICE, first=GONE),
    *(
        Kill(f"core.sqlite.commit.{when}", None, process=process)
        for process in (GATEWAY, DAEMON)
        for when in ("before", "after")
    ),
)

# What one mention does not pass, and where it is killed at instead.
ELSEWHERE = {
    **dict.fromkeys(
        (*PROJECTS, FETCHED, HANDED_OVER, *MOVES, *KEPT_FILES),
        "of an ACP agent's project: test_project_kills.py",
    ),
    **dict.fromkeys(ACP, "of an ACP agent: test_acp_kills.py"),
    **dict.fromkeys(VOICE, "of a voice note: contract/cowboy/test_voice.py"),
    **dict.fromkeys(LATE, "of late output: test_late_kills.py"),
    "runner.acp.uploading": "of an uploaded file: test_retention_kills.py",
    "gateway.late.committed": "of late output: test_gateway_kills.py",
    gateway.REQUEUED: "of an entry that Redis lost: test_gateway_kills.py",
    bridge.WAITING: "of a busy or offline agent: test_bridge_kills.py",
    bridge.WAIT_ENDED: "of a busy or offline agent: test_bridge_kills.py",
    bridge.ABANDONED: "of a task that is given up: test_bridge_kills.py",
    bridge.ABANDON_CALLED: "of a task that is given up: test_bridge_kills.py",
    bridge.DENIED: "of a full queue: test_bridge_kills.py",
    bridge.NOTICE_SENT: "of a full queue: test_bridge_kills.py",
    bridge.PROGRESS_SENT: "an exec agent reports no progress: test_bridge_matrix_kills.py",
    bridge.PARTIAL_SENT: "an exec agent has no partial output: test_bridge_kills.py",
    cowboy.HELD: "of a source whose policy is hold: test_boundaries.py",
    cowboy.ANSWER: "of a live session: test_chain_wakes.py",
    cowboy.ANSWERED: "of a live session: test_chain_wakes.py",
    "runner.wake.sending": "of a live session: test_chain_wakes.py",
    "runner.wake.sent": "of a live session: test_chain_wakes.py",
    "runner.wake.withdrawn": "of a live session: test_chain_wakes.py",
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain() -> AsyncIterator[ChainStack]:
    ready_to_start()
    async with ChainStack() as made:
        yield made


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("kill", KILLS, ids=lambda kill: kill.name)
async def test_killed_at(chain: ChainStack, kill: Kill) -> None:
    with chain.trial(kill.name):
        await killed(chain, kill)


async def killed(chain: ChainStack, kill: Kill) -> None:
    began, before = len(chain.starts()), chain.kills().count(kill.point)
    if kill.down:
        await chain.kill(kill.down)
    if kill.point == bridge.REPLY_SENT:  # after a placeholder the answer is an edit, and no reply
        await chain.restart_bridge(placeholder_after_s=PATIENCE_S)
    await arm(chain, kill)
    async with AsyncExitStack() as stack:
        async with postgres.intake_first(chain.ledger, kill.point):
            talk = await stack.enter_async_context(converse(chain, kill.case))
            await die(chain, kill, talk.asked)
        if kill.case is SLOW:
            await chain.open_gate()
        await at_rest(talk, kill)
        told = await chain.trace(talk.asked)
        await check_trace(talk, kill.stands, told, began)
        for process in filter(None, (kill.down, kill.victim)):
            await chain.start(process)
        if kill.point == bridge.CONTROL_PREPARED:  # the question is repeated after this timeout
            await chain.restart_bridge(reconcile_timeout_s=2)
        await talk.wait_for_reply()
        await wait_until_idle(talk)
    assert chain.kills().count(kill.point) > before
    await check_outcome(talk, began, kill.ends)
    await check_final_trace(talk, WHOLE)


async def arm(chain: ChainStack, kill: Kill) -> None:
    """What comes first is armed first; the same process gets the other point when it starts."""
    if kill.first:
        await chain.arm(owner(kill.first), f"{kill.first}:1")
    if owner(kill.first) != kill.victim or not kill.first:
        await chain.arm(kill.victim, f"{kill.point}:{kill.nth}")


async def die(chain: ChainStack, kill: Kill, asked: str) -> None:
    if kill.first:
        earlier = owner(kill.first)
        await chain.killed(earlier)
        await chain.start(earlier, *([f"{kill.point}:{kill.nth}"] * (earlier == kill.victim)))
    await chain.killed(kill.victim)
    while kill.victim == BRIDGE and not await chain.jobs(asked):
        # It was another transaction, with what agents had said before.
        await chain.start(BRIDGE, f"{kill.point}:{kill.nth}")
        await chain.killed(BRIDGE)


async def at_rest(talk: Talk, kill: Kill) -> None:
    """Waits until nothing goes on that does not need the dead: so it is known what is true."""
    chain = talk.chain
    # Some points are passed without a message, too: then the kill may be before its admission.
    await wait.until_async(lambda: chain.jobs(talk.asked), PATIENCE_S, "the job")
    if kill.victim in {DAEMON, RUNNER}:
        await wait_until_forwarded(talk)
    if kill.stands is not None and kill.stands.ends:
        await talk.wait_for_reply()
        await wait_for_job(talk)
    elif kill.victim in {BRIDGE, GATEWAY} and kill.stands is not DISPATCHED:
        if kill.victim == BRIDGE:
            await wait_for_tasks(chain)
        assert await chain.deployment.until_quiet(PATIENCE_S, awaiting=False)


@pytest.mark.suite("ci")
def test_every_point_is_killed_here_or_elsewhere() -> None:
    """A new one is killed at here, or it is said why a mention does not pass it."""
    known = {point for one in ("bridge", "gateway", "cowboy") for point in known_points(one)}
    killed = {kill.point for kill in KILLS}
    assert killed | set(ELSEWHERE) == known
    assert not killed & set(ELSEWHERE)
