"""Every event at every stage of a turn: invariants hold, nothing runs twice, all turns finish.

`checks` verifies each commit. Other tests cover the specific effects of each event.
"""

from collections.abc import Callable

import pytest

from corral.cowboy.domain import Entry, Kind, State
from corral.cowboy.engine.machine import TurnMachine
from corral.cowboy.turn import Turn
from corral.runner.protocol.messages import RunPhase, RunResult
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.stages import STAGES, Stage, holding_model

pytestmark = pytest.mark.suite("full")

Event = Callable[[ModelDeployment, Turn], None]

KILLED = RunResult("killed", b"", "cancel", went=True)
NOT_GONE = RunResult("killed", b"", "cancel", went=False)
ANSWER = RunResult("completed", b"the answer", "", went=True)


def _of_runner(event: Callable[[TurnMachine, str, int], None], attempt: int = 0) -> Event:
    """An event about the turn's attempt, or about an older or a later one."""

    def post(model: ModelDeployment, turn: Turn) -> None:
        model.post(lambda: event(model.driver.machine, turn.id, turn.attempt + attempt))

    return post


def _state(phase: RunPhase, result: RunResult | None = None) -> Event:
    return _of_runner(
        lambda machine, turn, attempt: machine.on_run_state(turn, attempt, phase, result)
    )


def _in_memory(model: ModelDeployment, turn: Turn) -> Turn:
    return model.driver.machine.turns.open.get(turn.row, turn)


def _settled(model: ModelDeployment, turn: Turn) -> None:
    model.post(
        lambda: model.driver.machine.on_outbox_written(
            _in_memory(model, turn), f"{turn.id}:notice:99", b"1-0", None, acked=True
        )
    )


def _effect_refused(model: ModelDeployment, turn: Turn) -> None:
    model.post(
        lambda: model.driver.machine.on_outbox_refused(
            _in_memory(model, turn), f"{turn.id}:notice:99", None, "redis_refused"
        )
    )


def _acked(model: ModelDeployment, turn: Turn) -> None:
    """The answer to an acknowledgement that was sent."""
    if turn.ack_attempts:
        model.redis.pending.discard(turn.entry)
        model.post(lambda: model.driver.machine.on_acked([_in_memory(model, turn)], 1))


def _ack_refused(model: ModelDeployment, turn: Turn) -> None:
    if turn.ack_attempts:
        model.post(lambda: model.driver.machine.on_ack_refused([_in_memory(model, turn)]))


def _offered(fields: dict[bytes, bytes] | None) -> Event:
    def post(model: ModelDeployment, turn: Turn) -> None:
        driver = model.driver
        if fields is None:
            model.redis.delete(turn.entry)
        model.post(lambda: driver.intake.ingest([Entry(turn.entry, fields)], driver.ledger))

    return post


def _deleted(model: ModelDeployment, turn: Turn) -> None:
    driver = model.driver
    model.redis.delete(turn.entry)
    model.redis.pending.discard(turn.entry)
    model.post(lambda: driver.intake.on_entries_deleted([turn.entry], driver.ledger))


def _fetched(content: bytes | None) -> Event:
    def post(model: ModelDeployment, turn: Turn) -> None:
        driver = model.driver
        if content is None:
            model.redis.delete(turn.entry)
        # Contents come in the order of the channel: those of the turns before this one first.
        parked = [t for t in model.turns() if t.parked and t.entry < turn.entry]
        contents = {t.entry: model.redis.fetch([t.entry])[t.entry] for t in parked}
        model.post(
            lambda: driver.intake.unpark_fetched(contents | {turn.entry: content}, driver.ledger)
        )

    return post


def _reconnected(model: ModelDeployment, _: Turn) -> None:
    model.connect_runner()


def _runner_killed(model: ModelDeployment, _: Turn) -> None:
    model.lose_runner(dead=True)
    model.connect_runner()


def _new_session(model: ModelDeployment, _: Turn) -> None:
    model.detach()
    model.attach()


EVENTS: dict[str, Event] = {
    "prepared": _of_runner(lambda machine, turn, attempt: machine.on_prepared(turn, attempt)),
    "refused": _of_runner(lambda machine, turn, attempt: machine.on_refused(turn, attempt, "no")),
    "completed": _of_runner(lambda machine, turn, at: machine.on_finished(turn, at, ANSWER)),
    "killed": _of_runner(lambda machine, turn, at: machine.on_finished(turn, at, KILLED)),
    "not gone": _of_runner(lambda machine, turn, at: machine.on_finished(turn, at, NOT_GONE)),
    "is prepared": _state(RunPhase.PREPARED),
    "is running": _state(RunPhase.RUNNING),
    "is finished": _state(RunPhase.FINISHED, ANSWER),
    "never went": _state(RunPhase.NEVER_WENT),
    "unknown": _state(RunPhase.UNKNOWN),
    "completed before": _of_runner(lambda m, turn, at: m.on_finished(turn, at, ANSWER), -1),
    "completed later": _of_runner(lambda m, turn, at: m.on_finished(turn, at, ANSWER), 1),
    "prepared before": _of_runner(lambda m, turn, at: m.on_prepared(turn, at), -1),
    "other effect settled": _settled,
    "other effect refused": _effect_refused,
    "acked": _acked,
    "ack refused": _ack_refused,
    "offered": _offered({b"content": b"do it"}),
    "offered without fields": _offered(None),
    "deleted": _deleted,
    "fetched": _fetched(b"do it"),
    "fetched nothing": _fetched(None),
    "released": lambda model, turn: model.release(turn.entry),
    "abandoned": lambda model, turn: model.abandon(turn.entry),
    "reconnected": _reconnected,
    "runner killed": _runner_killed,
    "new session": _new_session,
}
# Those to which the policy of acknowledgement may matter.
ACK_EVENTS = ("completed", "acked", "ack refused", "offered", "deleted", "abandoned", "new session")
# What the real runner says only when it is so; the model's run must agree with the event.
END_RUNS = {"completed", "killed", "not gone", "is finished", "never went", "unknown", "refused"}


def agree(model: ModelDeployment, turn: Turn, event: str) -> None:
    """The run of the turn is what the event says of it."""
    if event in END_RUNS and turn.state is State.DISPATCHED:
        run = model.runner.runs[turn.id]
        run.phase, run.result = RunPhase.FINISHED, ANSWER
        model.runner.events.clear()
        if event in {"never went", "unknown", "refused"}:
            del model.runner.runs[turn.id]
        if event in {"never went", "not gone"}:
            model.runner.went[turn.id] = 0


@pytest.mark.parametrize(
    ("ack", "event"), [("dispatch", e) for e in EVENTS] + [("reply", e) for e in ACK_EVENTS]
)
@pytest.mark.parametrize("stage", list(STAGES), ids=lambda stage: stage.__name__)
def test_an_event_in_a_stage(stage: Stage, event: str, ack: str) -> None:
    model = holding_model(ack)
    turn = model.turn(stage(model))
    for _ in range(2):
        agree(model, model.turn(turn.entry), event)
        EVENTS[event](model, model.turn(turn.entry))
        model.tick()
    if turn.terminal:
        after = model.turn(turn.entry)
        assert (after.state, after.outcome, after.generation) == (
            turn.state, turn.outcome, turn.generation,
        )  # fmt: skip
    model.finish()


@pytest.mark.parametrize("event", list(EVENTS))
def test_an_event_about_a_cancel_that_waits(event: str) -> None:
    model = holding_model()
    model.deliver(message_id=b"m")
    model.talk()
    order = model.turn(model.cancel(b"m"))
    assert (order.kind, order.state) == (Kind.CANCEL, State.RECEIVED)
    EVENTS[event](model, order)
    model.tick()
    assert model.turn(order.entry).generation == order.generation
    model.finish()
