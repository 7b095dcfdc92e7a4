"""End-to-end invariants of a message, while a service is down and after recovery."""

from collections import Counter
from dataclasses import dataclass
from typing import Any, Final

from corral.bridge.domain import TERMINAL, State
from corral.demo.checker.rules import TERMINAL as OVER_TURNS
from corral.gateway.domain import ENDED
from corral.local.servers import wait
from corral.local.stack.gateway import SOURCE
from tests.harness.chain.cases import Talk
from tests.harness.chain.stack import AGENT, PATIENCE_S, ChainStack

NOT_RUN: Final = "nothing was executed"
ANSWER, NOTICE = frozenset({"answer"}), frozenset({"notice"})
WHOLE: Final = (
    "event",
    "transaction",
    "job",
    "message",
    "task",
    "entry",
    "turn",
    "answer",
    "reply",
)


@dataclass(frozen=True)
class Position:
    """The position that the trace must report: the last hop, and the description of the gap.

    `ends` means that the remaining steps need no stopped service, so the room gets its result
    first.
    """

    last: str
    words: str | None
    ends: bool = False


QUEUED = Position("job", NOT_RUN)
TAKEN = Position("answer", "the bridge has not recorded the task's result")
DECIDED = Position("answer", "the room may have it")
ASKED = Position("answer", "the agent's question is waiting for an answer")
SHOWN = Position("reply", "its job has not ended")
COMPLETE = Position("reply", None, ends=True)
UNASKED = Position("task", "cowboy is unreachable")
DISPATCHED = Position("turn", "its turn is dispatched")
UNTOLD = Position("answer", "the gateway has not applied the reply to its task")


async def wait_until_idle(talk: Talk) -> None:
    """Wait until no service has open work for the message."""
    chain = talk.chain

    async def rests() -> bool:
        (job,) = await chain.jobs(talk.asked)
        waiting = chain.tasks("SELECT count(*) FROM deliveries")[0][0]
        outbox = f"{AGENT}:{SOURCE}:outbox"
        pending = await chain.deployment.ask("XPENDING", outbox, "source")
        return job["terminal_at"] is not None and not waiting and not pending["pending"]

    await wait.until_async(rests, PATIENCE_S, "bridge and gateway to have done everything")
    assert await chain.deployment.until_quiet(PATIENCE_S, awaiting=False)


async def check_outcome(talk: Talk, began: int, ends: frozenset[str]) -> None:
    """Assert one final message, at most one start per turn, and terminal states in all ledgers."""
    told, case = talk.final_replies(), talk.case
    assert ("answer" if case.answered(told) else "notice") in ends, told
    assert len(told) == case.parts(told), told
    ids = [event["content"]["corral.id"] for event in talk.events()]
    assert len(set(ids)) == len(ids)
    starts = Counter(talk.chain.starts()[began:])
    assert len(starts) <= case.entries, starts
    assert not starts or max(starts.values()) == 1, starts
    await check_ledgers(talk)


async def check_ledgers(talk: Talk) -> None:
    (job,) = await talk.chain.jobs(talk.asked)
    assert State(job["state"]) in TERMINAL, job["state"]
    assert job["prompt"] is job["result"] is None
    for task_id, state in tasks_of(talk.chain, job):
        assert state in {one.value for one in ENDED}, state
        for turn_state, ack in turns_of(talk.chain, task_id):
            assert turn_state in OVER_TURNS, turn_state
            assert ack == "acked", ack


def tasks_of(chain: ChainStack, job: Any) -> list[tuple[Any, ...]]:
    query = (
        "SELECT DISTINCT t.task_id, t.state FROM tasks t JOIN messages m ON m.task = t.id "
        "WHERE m.message_id = ?"
    )
    return chain.tasks(query, job["a2a_message_id"])


def turns_of(chain: ChainStack, task_id: str) -> list[tuple[Any, ...]]:
    return chain.turns("SELECT state, ack FROM turns WHERE thread = ?", task_id.encode())


def starts_of(chain: ChainStack, task_id: str) -> int:
    """Count the task's committed starts."""
    query = "SELECT coalesce(sum(starts), 0) FROM turns WHERE thread = ?"
    return int(chain.turns(query, task_id.encode())[0][0])


async def wait_for_tasks(chain: ChainStack) -> None:
    """Wait until no gateway task is submitted or working."""
    open_ = "SELECT count(*) FROM tasks WHERE state IN ('submitted', 'working')"
    await wait.until_true(
        lambda: chain.tasks(open_)[0][0] == 0, PATIENCE_S, "the gateway's tasks to rest"
    )


async def wait_until_forwarded(talk: Talk) -> None:
    """Wait until the bridge and the gateway have both recorded forwarding the message."""

    async def recorded() -> bool:
        known = any(job["task_id"] for job in await talk.chain.jobs(talk.asked))
        return known and not talk.chain.tasks("SELECT count(*) FROM deliveries")[0][0]

    await wait.until_async(recorded, PATIENCE_S, "the message to be handed on")


async def wait_for_job(talk: Talk) -> None:
    """Wait until the job is in a terminal state in the bridge's ledger."""

    async def ended() -> bool:
        (job,) = await talk.chain.jobs(talk.asked)
        return job["terminal_at"] is not None

    await wait.until_async(ended, PATIENCE_S, "the job to end")


async def check_trace(
    talk: Talk, stands: Position | None, told: dict[str, Any], began: int
) -> None:
    """Check that the trace reports the message's known position and nothing false."""
    chain, said = talk.chain, " ".join([str(told["gap"]), *told["certain"]])
    (job,) = await chain.jobs(talk.asked)
    if stands is not None:
        assert told["hops"][-1]["kind"] == stands.last, told
        assert told["complete"] is (stands.words is None), told
        assert (stands.words or "") in (told["gap"] or ""), told
    assert told["complete"] is (told["gap"] is None)
    assert told["complete"] or told["next"]
    if told["complete"]:
        assert job["terminal_at"] is not None
        await talk.wait_for_reply()  # the person may see it later than the bridge records it
    if NOT_RUN in said:
        assert not chain.starts()[began:], told
    committed = sum(starts_of(chain, task_id) for task_id, _ in tasks_of(chain, job))
    assert told["starts"] in {None, committed}, told
    called = [hop["state"] for hop in told["hops"] if hop["kind"] == "message"]
    if "sent" in called:
        assert tasks_of(chain, job), told


async def check_final_trace(talk: Talk, kinds: tuple[str, ...]) -> dict[str, Any]:
    """Check that the final trace has every hop and suggests no further action."""
    whole = await talk.chain.trace(talk.asked)
    assert (whole["complete"], whole["gap"], whole["next"]) == (True, None, None), whole
    assert tuple(dict.fromkeys(hop["kind"] for hop in whole["hops"])) == kinds
    return whole
