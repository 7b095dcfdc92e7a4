"""Record late output as turns that start in `replying`. Every function runs inside a tick."""

from corral.cowboy import crashpoints
from corral.cowboy.domain import Ack, Kind, parse_turn_id
from corral.cowboy.engine.intake import Lookup
from corral.cowboy.engine.machine import TurnMachine
from corral.cowboy.turn import Turn
from corral.runner.protocol import late
from corral.runner.protocol.messages import Late, RunResult

UNSENT_MAX_BYTES = 16 * 1024 * 1024


def has_room(machine: TurnMachine) -> bool:
    """Whether the outbox keeps up. Messages that wait for the agent do not count."""
    turns = machine.turns
    unsent = sum(1 for turn in turns.open.values() if turn.late)
    return unsent < machine.config.backlog_max and turns.reply_bytes < UNSENT_MAX_BYTES


def accept_from_runner(machine: TurnMachine, lookup: Lookup, event: Late) -> None:
    """Commit the output once, and release it. The runner repeats whatever is not released."""
    _, _, epoch, entry = parse_turn_id(event.turn)
    known = event.turn in machine.turns.by_id or lookup.by_entries(epoch, [entry])
    if not known:
        # The reply that the output follows comes first, even after a reconnection.
        if machine.find_dispatched(event.after, event.after_attempt) or not has_room(machine):
            return
        if machine.config.late_output and epoch == late.EPOCH:
            route = late.Route(event.sender, event.channel, event.thread)
            add_turn(machine, lookup.next_row(), event.turn, route, event.result)
        else:
            machine.batch.note_anomaly("late_skipped", entry, "late_output is off")
    machine.turns.orders.forget.append((event.turn, 1))


def add_turn(
    machine: TurnMachine,
    row: int,
    turn_id: str,
    route: late.Route,
    result: RunResult,
    identity: bytes | None = None,
) -> None:
    """A question counts as a run, so that cancelling its turn reaches the runner."""
    _, _, epoch, entry = parse_turn_id(turn_id)
    turn = Turn(
        row=row,
        id=turn_id,
        incarnation=epoch,
        entry=entry,
        kind=Kind.MESSAGE,
        received_at_ms=machine.batch.now_ms,
        ack=Ack.ACKED,
        attempt=1 if result.approval else 0,
        identity=identity,
        message_id=turn_id.encode(),
        sender=route.sender,
        channel=route.channel,
        thread=route.thread,
    )
    machine.turns.add_new(turn)
    machine.record_result(turn, result)
    machine.batch.increment("late")
    machine.batch.points.add(crashpoints.LATE_COMMITTED)
