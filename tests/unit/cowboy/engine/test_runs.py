"""Runs: dispatch, start, results, lost starts, each interruption policy and poison messages."""

import pytest

from corral.core.wire.decisions import CLOSED
from corral.cowboy.domain import NOTICES, Outcome, Slot, State
from corral.cowboy.engine.machine import REFUSAL_RETRY_MS, TRANSIENT_REFUSALS
from corral.cowboy.runner.protocol import Finished, RunOutcome, RunPhase, RunResult, RunState
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.world import World

OLD = 7  # an attempt that no turn here has


def die(world: World) -> None:
    """The runner is killed and another one connects."""
    world.lose_runner(dead=True)
    world.connect_runner()
    world.tick()
    world.talk()


# ---------------------------------------------------------------- the way of one turn


def test_the_start_is_committed_before_go() -> None:
    world = World()
    entry = stages.dispatched(world)
    turn = world.turn(entry)
    assert (turn.attempt, turn.starts, turn.started_at_ms) == (1, 0, None)
    assert world.runner.runs[turn.id].phase is RunPhase.PREPARED
    world.later(40)
    world.hear()
    world.driver.commit()
    turn = world.turn(entry)
    assert (turn.starts, turn.started_at_ms) == (1, world.clock.wall_ms())
    assert world.runner.runs[turn.id].phase is RunPhase.PREPARED, "go follows the commit"


def test_an_uncommitted_start_sends_no_go() -> None:
    world = World()
    entry = stages.dispatched(world)
    world.hear()
    world.tick(fail=True)
    assert world.turn(entry).starts == 0
    assert world.runner.went[world.turn(entry).id] == 0
    world.finish()
    assert world.runner.went[world.turn(entry).id] == 1


def test_killed_between_start_and_go() -> None:
    world = World()
    entry = stages.dispatched(world)
    world.hear()
    world.tick(die=True)
    assert world.turn(entry).starts == 1
    world.attach()
    world.connect_runner()
    world.tick()
    world.talk()
    turn = world.turn(entry)
    assert (turn.starts, world.runner.went[turn.id]) == (1, 1), "the same run, which still waits"
    world.finish()


# The others are no outcome of a turn.
OWN_ENDS = [o for o in RunOutcome if o not in {RunOutcome.KILLED, RunOutcome.SESSION_ENDED}]


@pytest.mark.parametrize("outcome", OWN_ENDS)
def test_every_outcome_of_a_run(outcome: RunOutcome) -> None:
    world = World()
    entry = stages.running(world)
    world.runner.end(world.turn(entry).id, outcome, b"words", "exit status 3")
    world.talk()
    turn = world.turn(entry)
    assert (turn.state, turn.intent) == (State.REPLYING, State.DONE)
    assert turn.outcome is Outcome(outcome.value)
    replies = outcome in {"completed", "input_required", "failed"}
    assert turn.slot is (Slot.REPLY if replies else Slot.NOTICE)
    world.finish()
    words = "words" if replies else f"{NOTICES[Outcome(outcome.value)]} (exit status 3)"
    if outcome == "start_failed":
        words += " Nothing ran this time."
    if outcome == "approval_expired":
        words = CLOSED.format(reason="exit status 3")
    if outcome in {"agent_error", "exit_nonzero", "limit_exceeded", "timeout"}:
        words += "\n\nIts text so far:\n\nwords"
    assert world.answers(entry) == [(outcome.value, words)]


@pytest.mark.parametrize("outcome", ["timeout", "killed", None])
def test_the_list_of_calls_is_in_the_notice_but_not_in_its_cause(outcome: str | None) -> None:
    world = World(on_interrupt="notify")
    entry = stages.running(world)
    turn = world.turn(entry).id
    work = b"Finished: ran `deploy`."
    world.runner.runs.clear()
    if outcome:
        world.runner.events.append(
            Finished(turn, 1, RunResult(outcome, b"", "", went=True, work=work))
        )
    else:
        world.runner.events.append(RunState(turn, 1, RunPhase.UNKNOWN, None, work))
    world.finish()
    ((_, notice),) = world.answers(entry)
    assert notice.encode().split(b"\n\n")[1:] == [work]


def test_a_detail_has_a_bound() -> None:
    world = World()
    entry = stages.running(world)
    world.runner.end(world.turn(entry).id, "exit_nonzero", b"", "x" * 201)
    world.talk()
    assert world.turn(entry).detail == "x" * 200
    world.finish()


def test_an_empty_reply_gets_a_notice_and_a_binary_one_is_kept() -> None:
    world = World()
    entry = stages.running(world)
    world.end_run(entry, reply=b"")
    world.finish()
    assert world.answers(entry) == [(Outcome.REPLY_BLANK, "The agent finished without a reply.")]
    other = stages.other(world)
    world.talk()
    world.end_run(other, reply=b"\0\xff")
    world.finish()
    assert world.redis.outbox[-1].fields["content"] == b"\0\xff"


def test_a_result_is_forgotten_after_its_commit_only() -> None:
    world = World()
    entry = stages.running(world)
    turn_id = world.turn(entry).id
    world.runner.end(turn_id, "completed", b"done")
    world.hear()
    world.tick(fail=True)
    assert turn_id in world.runner.runs, "the only copy of the answer"
    world.attach()
    world.talk()
    assert turn_id not in world.runner.runs
    world.finish()
    assert world.answers(entry) == [(Outcome.COMPLETED, "done")]


def test_the_runner_refuses_a_turn() -> None:
    world = World()
    world.runner.refusing = "no_such_program"
    entry = world.deliver()
    world.talk()
    assert world.turn(entry).outcome is Outcome.START_FAILED
    world.finish()
    told = f"{NOTICES[Outcome.START_FAILED]} (no_such_program) Nothing ran this time."
    assert world.answers(entry) == [(Outcome.START_FAILED, told)]


@pytest.mark.parametrize("reason", [f"{reason}: for now" for reason in TRANSIENT_REFUSALS])
@pytest.mark.parametrize("between", ["nothing", "crash", "reconnection"])
def test_a_runner_without_room_is_asked_again(reason: str, between: str) -> None:
    world = World()
    world.runner.refusing = reason
    entry = world.deliver()
    world.talk()
    assert (world.state(entry), world.turn(entry).starts) == (State.DISPATCHED, 0)
    world.runner.refusing = ""
    if between == "crash":
        world.restart()
    elif between == "reconnection":
        world.lose_runner()
        world.connect_runner()
    else:
        assert world.driver.machine.turns.next_due_ms() == world.clock.wall_ms() + REFUSAL_RETRY_MS
        world.later(REFUSAL_RETRY_MS - 1)
        world.tick()
        assert not world.runner.events
        world.later(1)
    world.tick()
    world.talk()
    assert world.turn(entry).starts == 1
    assert world.turn(entry).attempt == 1
    world.finish()
    assert world.outcomes(entry) == [Outcome.COMPLETED]
    assert world.runner.went[world.turn(entry).id] == 1


def test_a_cancelled_turn_is_not_prepared_again() -> None:
    world = World()
    world.runner.refusing = "runs_max"
    entry = world.deliver(message_id=b"m")
    world.cancel(b"m")
    world.talk()
    world.later(REFUSAL_RETRY_MS)
    world.tick()
    world.talk()
    assert world.turn(entry).outcome is Outcome.CANCELLED
    world.finish()


def test_a_cancel_between_prepare_retries() -> None:
    world = World()
    world.runner.refusing = "runs_max"
    entry = world.deliver(message_id=b"m")
    world.talk()
    world.cancel(b"m")
    world.runner.refusing = ""
    world.finish()
    assert world.turn(entry).outcome is Outcome.CANCELLED
    assert world.runner.went[world.turn(entry).id] == 0


def test_a_result_whose_forget_was_lost_with_the_daemon_is_forgotten_later() -> None:
    world = World()
    entry = stages.running(world)
    turn_id = world.turn(entry).id
    world.runner.end(turn_id, "completed", b"done")
    world.hear()
    world.tick(die=True)
    assert turn_id in world.runner.runs
    world.attach()
    world.connect_runner()
    world.tick()
    assert turn_id not in world.runner.runs
    world.finish()


def test_events_of_another_attempt_change_nothing() -> None:
    world = World()
    entry = stages.running(world)
    before = world.turn(entry)
    machine = world.driver.machine
    result = RunResult("completed", b"stale", "", went=True)
    world.post(lambda: machine.on_refused(before.id, OLD, "stale"))
    for phase in RunPhase:
        held = result if phase is RunPhase.FINISHED else None
        world.post(lambda phase=phase, held=held: machine.on_run_state(before.id, OLD, phase, held))  # type: ignore[misc]
    world.tick()
    assert world.turn(entry).generation == before.generation
    world.finish()
    assert world.answers(entry) == [(Outcome.COMPLETED, "done")]


def test_a_prepared_run_that_nobody_waits_for_is_killed() -> None:
    world = World()
    machine = world.driver.machine
    world.post(lambda: machine.on_prepared("scout.a2a.1.99-0", 1))
    world.driver.commit()
    assert machine.turns.orders.kill == [("scout.a2a.1.99-0", 1)]
    assert machine.turns.orders.go == []


# ---------------------------------------------------------------- never went


def test_a_run_that_never_started_is_handed_over_again() -> None:
    world = World()
    entry = stages.dispatched(world)
    turn_id = world.turn(entry).id
    die(world)
    turn = world.turn(entry)
    assert (turn.state, turn.attempt, turn.starts) == (State.DISPATCHED, 2, 1)
    assert world.runner.went[turn_id] == 1
    assert not world.runner.runs[turn_id].resumed, "nothing was begun that could be resumed"
    world.finish()
    assert world.outcomes(entry) == [Outcome.COMPLETED]


def test_a_committed_start_that_never_started_does_not_count() -> None:
    world = World(on_interrupt="resume", dispatch_attempts_max=1)
    entry = stages.dispatched(world)
    world.hear()
    world.driver.commit()  # and the runner dies before go
    world.crash()
    world.attach()
    world.lose_runner(dead=True)
    world.connect_runner()
    world.tick()
    world.talk()
    turn = world.turn(entry)
    assert (turn.state, turn.attempt, turn.starts) == (State.DISPATCHED, 2, 1)
    world.finish()
    assert world.outcomes(entry) == [Outcome.COMPLETED]


def test_unknown_before_the_start_is_certainly_not_run() -> None:
    world = World()
    world.lose_runner()
    world.tick()
    world.connect_runner()
    entry = world.add()
    world.read()
    world.tick()
    world.runner.runs.clear()  # the prepare never arrived
    world.lose_runner()
    world.connect_runner()
    world.tick()
    world.talk()
    turn = world.turn(entry)
    assert (turn.attempt, turn.starts, world.runner.went[turn.id]) == (1, 1, 1)
    world.finish()


def test_a_kill_that_nobody_asked_for_before_go() -> None:
    world = World()
    entry = stages.dispatched(world)
    turn = world.turn(entry)
    world.runner.events.clear()
    world.runner.kill(turn.id, 1)
    world.talk()
    assert world.turn(entry).attempt == 2
    world.finish()
    assert world.outcomes(entry) == [Outcome.COMPLETED]


# ---------------------------------------------------------------- interruption


def test_notify_tells_the_sender_and_starts_nothing_again() -> None:
    world = World(on_interrupt="notify")
    entry = stages.interrupted(world)
    turn = world.turn(entry)
    assert (turn.state, turn.intent, turn.outcome) == (
        State.REPLYING,
        State.DONE,
        Outcome.INTERRUPTED,
    )
    world.finish()
    assert world.answers(entry) == [(Outcome.INTERRUPTED, NOTICES[Outcome.INTERRUPTED])]
    assert world.runner.went[turn.id] == 1


def test_a_killed_run_that_nobody_cancelled_is_interrupted() -> None:
    world = World()
    entry = stages.running(world)
    world.end_run(entry, "killed", b"")
    assert world.turn(entry).outcome is Outcome.INTERRUPTED
    world.finish()


def test_resume_runs_it_again_with_the_same_routing_fields() -> None:
    world = World(on_interrupt="resume")
    entry = world.deliver(channel=b"red", sender=b"ann", message_id=b"m")
    world.talk()
    die(world)
    turn = world.turn(entry)
    assert (turn.state, turn.attempt, turn.starts) == (State.DISPATCHED, 2, 2)
    assert world.runner.runs[turn.id].resumed
    world.finish()
    (answer,) = (added for added in world.redis.outbox if added.turn_id == turn.id)
    assert (answer["outcome"], answer["sender"], answer["channel"]) == ("completed", "ann", "red")


@pytest.mark.parametrize("most", [1, 3])
def test_resume_gives_up_at_its_limit(most: int) -> None:
    world = World(on_interrupt="resume", dispatch_attempts_max=most)
    entry = world.deliver(b"poison", message_id=b"m")
    world.talk()
    for starts in range(1, most):
        assert (world.state(entry), world.turn(entry).starts) == (State.DISPATCHED, starts)
        die(world)
    assert world.runner.went[world.turn(entry).id] == most
    assert world.state(entry) is State.DISPATCHED
    die(world)
    turn = world.turn(entry)
    assert (turn.state, turn.intent, turn.starts) == (State.REPLYING, State.DEAD, most)
    world.finish()
    assert world.state(entry) is State.DEAD
    assert world.outcomes(entry) == [Outcome.POISONED]
    (letter,) = world.redis.dead
    assert (letter["content"], letter["message_id"]) == ("poison", "m")
    assert "reply" not in letter.fields
    assert len(world.notes("poisoned")) == 1
    assert world.runner.went[turn.id] == most


def test_a_resumed_turn_that_cannot_start_does_not_deny_its_first_run() -> None:
    world = World(on_interrupt="resume")
    entry = stages.running(world)
    world.runner.refusing = "no_such_program"
    die(world)
    world.finish()
    ((outcome, text),) = world.answers(entry)
    assert outcome == Outcome.START_FAILED
    assert "may have done part of the work" in text
    assert "Nothing ran" not in text


def test_crashes_of_the_daemon_spend_no_start() -> None:
    world = World(on_interrupt="resume", dispatch_attempts_max=1)
    entry = stages.running(world)
    for _ in range(5):
        world.restart()
        world.talk()
    assert world.turn(entry).starts == 1
    world.finish()
    assert world.outcomes(entry) == [Outcome.COMPLETED]


def test_hold_tells_the_sender_and_lets_the_channel_go_on() -> None:
    world = World(on_interrupt="hold")
    entry = stages.running(world)
    behind = stages.other(world)
    assert world.state(behind) is State.RECEIVED
    die(world)
    assert world.turn(entry).intent is State.HELD
    assert world.state(behind) is State.DISPATCHED
    world.settle_all()
    assert world.state(entry) is State.HELD
    assert world.answers(entry) == [(Outcome.HELD, NOTICES[Outcome.HELD])]
    assert world.turn(entry).content == b"do it", "it may be needed again"
    world.finish()
