"""Build model deployments in which one turn, the target, has reached a given stage."""

from collections.abc import Callable

from corral.cowboy.domain import Ack, State
from corral.cowboy.streams.connection import NotNow, Refused
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.model_redis import Faults

Stage = Callable[[ModelDeployment], bytes]

ACK_REFUSED = Faults(ack=Refused("NOPERM"), own_ack=Refused("NOPERM"))

CHANNEL = b"red"
TARGET_ID = b"target"  # its message id


def target(model: ModelDeployment, content: bytes = b"do it") -> bytes:
    return model.deliver(content, channel=CHANNEL, message_id=TARGET_ID)


def other(model: ModelDeployment) -> bytes:
    """Another message of the same channel."""
    return model.deliver(b"other", channel=CHANNEL)


def waiting(model: ModelDeployment) -> bytes:
    """Received; no runner answers."""
    model.lose_runner()
    model.tick()
    return target(model)


def queued(model: ModelDeployment) -> bytes:
    """Received, behind another turn of its channel."""
    other(model)
    return target(model)


def parked(model: ModelDeployment) -> bytes:
    """Received, its content left in Redis: the channel has its share already."""
    for _ in range(model.config.channel_backlog_max):
        other(model)
    entry = target(model)
    assert model.turn(entry).parked
    return entry


def dispatched(model: ModelDeployment) -> bytes:
    """With the runner, which has not answered yet as far as the daemon knows."""
    return target(model)


def running(model: ModelDeployment) -> bytes:
    entry = target(model)
    model.talk()
    assert model.runner.running == [model.turn(entry).id]
    return entry


def replying(model: ModelDeployment) -> bytes:
    """The answer is committed, the outbox does not have it yet."""
    entry = running(model)
    model.end_run(entry)
    return entry


def die(model: ModelDeployment) -> None:
    """The runner is killed and another one connects."""
    model.lose_runner(dead=True)
    model.connect_runner()
    model.tick()
    model.talk()


def interrupted(model: ModelDeployment) -> bytes:
    """The runner died under it; what follows from the source's policy is committed."""
    entry = running(model)
    die(model)
    return entry


def telling_held(model: ModelDeployment) -> bytes:
    """About to be held: the notice is committed, the outbox does not have it yet."""
    entry = interrupted(model)
    assert model.turn(entry).intent is State.HELD
    return entry


def held(model: ModelDeployment) -> bytes:
    entry = interrupted(model)
    model.settle_all()
    return entry


def released(model: ModelDeployment) -> bytes:
    """Let go by the operator, behind a turn of its channel that runs."""
    entry = held(model)
    other(model)
    model.release(entry)
    model.tick()
    assert model.turn(entry).release
    return entry


def done(model: ModelDeployment) -> bytes:
    entry = replying(model)
    model.settle_all()
    return entry


def forgotten(model: ModelDeployment) -> bytes:
    """Answered, and its acknowledgement was refused until it was given up."""
    entry = replying(model)
    for _ in range(model.config.ack_attempts_max):
        model.settle_all(ACK_REFUSED)
        model.later(60_000)
        model.tick()
    assert model.turn(entry).ack is Ack.FORGOTTEN
    return entry


def unacknowledged(model: ModelDeployment) -> bytes:
    """Answered, and its acknowledgement waits for the next try."""
    entry = replying(model)
    model.settle_all(Faults(ack=NotNow("LOADING"), own_ack=NotNow("LOADING")))
    assert model.turn(entry).ack is Ack.UNACKED
    return entry


def dead(model: ModelDeployment) -> bytes:
    entry = held(model)
    model.abandon(entry)
    model.tick()
    model.settle_all()
    return entry


def cancelled(model: ModelDeployment) -> bytes:
    entry = queued(model)
    model.cancel(TARGET_ID)
    model.settle_all()
    return entry


def empty(model: ModelDeployment) -> bytes:
    return target(model, b" \n")


STAGES: dict[Stage, State] = {
    waiting: State.RECEIVED,
    queued: State.RECEIVED,
    parked: State.RECEIVED,
    dispatched: State.DISPATCHED,
    running: State.DISPATCHED,
    replying: State.REPLYING,
    telling_held: State.REPLYING,
    held: State.HELD,
    released: State.HELD,
    unacknowledged: State.DONE,
    forgotten: State.DONE,
    done: State.DONE,
    dead: State.DEAD,
    cancelled: State.CANCELLED,
    empty: State.EMPTY,
}


def holding_model(ack: str = "dispatch") -> ModelDeployment:
    """A model deployment in which a turn can get to every stage."""
    return ModelDeployment(ack=ack, on_interrupt="hold", channel_backlog_max=2)
