"""Runs: dispatch, start, results, lost starts, each interruption policy and poison messages."""

import pytest

from corral.core.wire.decisions import CLOSED
from corral.cowboy.domain import NOTICES, Outcome, Slot, State
from corral.cowboy.engine.machine import REFUSAL_RETRY_MS, TRANSIENT_REFUSALS
from corral.runner.protocol.messages import Finished, RunOutcome, RunPhase, RunResult, RunState
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.stages import die

OLD = 7  # an attempt that no turn here has


# ---------------------------------------------------------------- the way of one turn


def test_the_start_is_committed_before_go(model: ModelDeployment) -> None:
    entry = stages.dispatched(model)
    turn = model.turn(entry)
    assert (turn.attempt, turn.starts, turn.started_at_ms) == (1, 0, None)
    assert model.runner.runs[turn.id].phase is RunPhase.PREPARED
    model.later(40)
    model.hear()
    model.driver.commit()
    turn = model.turn(entry)
    assert (turn.starts, turn.started_at_ms) == (1, model.clock.wall_ms())
    assert model.runner.runs[turn.id].phase is RunPhase.PREPARED, "go follows the commit"


def test_an_uncommitted_start_sends_no_go(model: ModelDeployment) -> None:
    entry = stages.dispatched(model)
    model.hear()
    model.tick(fail=True)
    assert model.turn(entry).starts == 0
    assert model.runner.went[model.turn(entry).id] == 0
    model.finish()
    assert model.runner.went[model.turn(entry).id] == 1


def test_a_go_that_is_repeated_as_the_run_ends_starts_nothing(model: ModelDeployment) -> None:
    entry = stages.dispatched(model)
    turn = model.turn(entry)
    model.runner.query(turn.id, turn.attempt)  # its answer says "prepared" too
    model.hear(1)
    model.tick()
    model.runner.end(turn.id, "completed", b"done")
    model.hear()
    model.tick()
    model.finish()
    assert model.runner.went[turn.id] == 1
    assert model.answers(entry) == [("completed", "done")]


def test_killed_between_start_and_go(model: ModelDeployment) -> None:
    entry = stages.dispatched(model)
    model.hear()
    model.tick(die=True)
    assert model.turn(entry).starts == 1
    model.attach()
    model.connect_runner()
    model.tick()
    model.talk()
    turn = model.turn(entry)
    assert (turn.starts, model.runner.went[turn.id]) == (1, 1), "the same run, which still waits"
    model.finish()


# The others are no outcome of a turn.
OWN_ENDS = [o for o in RunOutcome if o not in {RunOutcome.KILLED, RunOutcome.SESSION_ENDED}]


@pytest.mark.parametrize("outcome", OWN_ENDS)
def test_every_outcome_of_a_run(model: ModelDeployment, outcome: RunOutcome) -> None:
    entry = stages.running(model)
    model.runner.end(model.turn(entry).id, outcome, b"words", "exit status 3")
    model.talk()
    turn = model.turn(entry)
    assert (turn.state, turn.intent) == (State.REPLYING, State.DONE)
    assert turn.outcome is Outcome(outcome.value)
    replies = outcome in {"completed", "input_required", "failed"}
    assert turn.slot is (Slot.REPLY if replies else Slot.NOTICE)
    model.finish()
    words = "words" if replies else f"{NOTICES[Outcome(outcome.value)]} (exit status 3)"
    if outcome == "start_failed":
        words += " Nothing ran this time."
    if outcome == "approval_expired":
        words = CLOSED.format(reason="exit status 3")
    if outcome in {"agent_error", "exit_nonzero", "limit_exceeded", "timeout"}:
        words += "\n\nIts text so far:\n\nwords"
    assert model.answers(entry) == [(outcome.value, words)]


@pytest.mark.parametrize("outcome", ["timeout", "killed", None])
def test_the_list_of_calls_is_in_the_notice_but_not_in_its_cause(outcome: str | None) -> None:
    model = ModelDeployment(on_interrupt="notify")
    entry = stages.running(model)
    turn = model.turn(entry).id
    work = b"Finished: ran `deploy`."
    model.runner.runs.clear()
    if outcome:
        model.runner.events.append(
            Finished(turn, 1, RunResult(outcome, b"", "", went=True, work=work))
        )
    else:
        model.runner.events.append(RunState(turn, 1, RunPhase.UNKNOWN, None, work))
    model.finish()
    ((_, notice),) = model.answers(entry)
    assert notice.encode().split(b"\n\n")[1:] == [work]


def test_a_detail_has_a_bound(model: ModelDeployment) -> None:
    entry = stages.running(model)
    model.runner.end(model.turn(entry).id, "exit_nonzero", b"", "x" * 201)
    model.talk()
    assert model.turn(entry).detail == "x" * 200
    model.finish()


def test_an_empty_reply_gets_a_notice_and_a_binary_one_is_kept(model: ModelDeployment) -> None:
    entry = stages.running(model)
    model.end_run(entry, reply=b"")
    model.finish()
    assert model.answers(entry) == [(Outcome.REPLY_BLANK, "The agent finished without a reply.")]
    other = stages.other(model)
    model.talk()
    model.end_run(other, reply=b"\0\xff")
    model.finish()
    assert model.redis.outbox[-1].fields["content"] == b"\0\xff"


def test_a_result_is_forgotten_after_its_commit_only(model: ModelDeployment) -> None:
    entry = stages.running(model)
    turn_id = model.turn(entry).id
    model.runner.end(turn_id, "completed", b"done")
    model.hear()
    model.tick(fail=True)
    assert turn_id in model.runner.runs, "the only copy of the answer"
    model.attach()
    model.talk()
    assert turn_id not in model.runner.runs
    model.finish()
    assert model.answers(entry) == [(Outcome.COMPLETED, "done")]


def test_the_runner_refuses_a_turn(model: ModelDeployment) -> None:
    model.runner.refusing = "no_such_program"
    entry = model.deliver()
    model.talk()
    assert model.turn(entry).outcome is Outcome.START_FAILED
    model.finish()
    told = f"{NOTICES[Outcome.START_FAILED]} (no_such_program) Nothing ran this time."
    assert model.answers(entry) == [(Outcome.START_FAILED, told)]


@pytest.mark.parametrize("reason", [f"{reason}: for now" for reason in TRANSIENT_REFUSALS])
@pytest.mark.parametrize("between", ["nothing", "crash", "reconnection"])
def test_a_runner_without_room_is_asked_again(reason: str, between: str) -> None:
    model = ModelDeployment()
    model.runner.refusing = reason
    entry = model.deliver()
    model.talk()
    assert (model.state(entry), model.turn(entry).starts) == (State.DISPATCHED, 0)
    model.runner.refusing = ""
    if between == "crash":
        model.restart()
    elif between == "reconnection":
        model.lose_runner()
        model.connect_runner()
    else:
        assert model.driver.machine.turns.next_due_ms() == model.clock.wall_ms() + REFUSAL_RETRY_MS
        model.later(REFUSAL_RETRY_MS - 1)
        model.tick()
        assert not model.runner.events
        model.later(1)
    model.tick()
    model.talk()
    assert model.turn(entry).starts == 1
    assert model.turn(entry).attempt == 1
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]
    assert model.runner.went[model.turn(entry).id] == 1


def test_a_cancelled_turn_is_not_prepared_again(model: ModelDeployment) -> None:
    model.runner.refusing = "runs_max"
    entry = model.deliver(message_id=b"m")
    model.cancel(b"m")
    model.talk()
    model.later(REFUSAL_RETRY_MS)
    model.tick()
    model.talk()
    assert model.turn(entry).outcome is Outcome.CANCELLED
    model.finish()


def test_a_cancel_between_prepare_retries(model: ModelDeployment) -> None:
    model.runner.refusing = "runs_max"
    entry = model.deliver(message_id=b"m")
    model.talk()
    model.cancel(b"m")
    model.runner.refusing = ""
    model.finish()
    assert model.turn(entry).outcome is Outcome.CANCELLED
    assert model.runner.went[model.turn(entry).id] == 0


def test_a_result_whose_forget_was_lost_with_the_daemon_is_forgotten_later() -> None:
    model = ModelDeployment()
    entry = stages.running(model)
    turn_id = model.turn(entry).id
    model.runner.end(turn_id, "completed", b"done")
    model.hear()
    model.tick(die=True)
    assert turn_id in model.runner.runs
    model.attach()
    model.connect_runner()
    model.tick()
    assert turn_id not in model.runner.runs
    model.finish()


def test_events_of_another_attempt_change_nothing(model: ModelDeployment) -> None:
    entry = stages.running(model)
    before = model.turn(entry)
    machine = model.driver.machine
    result = RunResult("completed", b"stale", "", went=True)
    model.post(lambda: machine.on_refused(before.id, OLD, "stale"))
    for phase in RunPhase:
        held = result if phase is RunPhase.FINISHED else None
        model.post(lambda phase=phase, held=held: machine.on_run_state(before.id, OLD, phase, held))  # type: ignore[misc]
    model.tick()
    assert model.turn(entry).generation == before.generation
    model.finish()
    assert model.answers(entry) == [(Outcome.COMPLETED, "done")]


def test_a_prepared_run_that_nobody_waits_for_is_killed(model: ModelDeployment) -> None:
    machine = model.driver.machine
    model.post(lambda: machine.on_prepared("scout.a2a.1.99-0", 1))
    model.driver.commit()
    assert machine.turns.orders.kill == [("scout.a2a.1.99-0", 1)]
    assert machine.turns.orders.go == []


# ---------------------------------------------------------------- never went


def test_a_run_that_never_started_is_handed_over_again(model: ModelDeployment) -> None:
    entry = stages.dispatched(model)
    turn_id = model.turn(entry).id
    die(model)
    turn = model.turn(entry)
    assert (turn.state, turn.attempt, turn.starts) == (State.DISPATCHED, 2, 1)
    assert model.runner.went[turn_id] == 1
    assert not model.runner.runs[turn_id].resumed, "nothing was begun that could be resumed"
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_a_committed_start_that_never_started_does_not_count() -> None:
    model = ModelDeployment(on_interrupt="resume", dispatch_attempts_max=1)
    entry = stages.dispatched(model)
    model.hear()
    model.driver.commit()  # and the runner dies before go
    model.crash()
    model.attach()
    model.lose_runner(dead=True)
    model.connect_runner()
    model.tick()
    model.talk()
    turn = model.turn(entry)
    assert (turn.state, turn.attempt, turn.starts) == (State.DISPATCHED, 2, 1)
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_unknown_before_the_start_is_certainly_not_run(model: ModelDeployment) -> None:
    model.lose_runner()
    model.tick()
    model.connect_runner()
    entry = model.add()
    model.read()
    model.tick()
    model.runner.runs.clear()  # the prepare never arrived
    model.lose_runner()
    model.connect_runner()
    model.tick()
    model.talk()
    turn = model.turn(entry)
    assert (turn.attempt, turn.starts, model.runner.went[turn.id]) == (1, 1, 1)
    model.finish()


def test_a_kill_that_nobody_asked_for_before_go(model: ModelDeployment) -> None:
    entry = stages.dispatched(model)
    turn = model.turn(entry)
    model.runner.events.clear()
    model.runner.kill(turn.id, 1)
    model.talk()
    assert model.turn(entry).attempt == 2
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


# ---------------------------------------------------------------- interruption


def test_notify_tells_the_sender_and_starts_nothing_again() -> None:
    model = ModelDeployment(on_interrupt="notify")
    entry = stages.interrupted(model)
    turn = model.turn(entry)
    assert (turn.state, turn.intent, turn.outcome) == (
        State.REPLYING,
        State.DONE,
        Outcome.INTERRUPTED,
    )
    model.finish()
    assert model.answers(entry) == [(Outcome.INTERRUPTED, NOTICES[Outcome.INTERRUPTED])]
    assert model.runner.went[turn.id] == 1


def test_a_killed_run_that_nobody_cancelled_is_interrupted(model: ModelDeployment) -> None:
    entry = stages.running(model)
    model.end_run(entry, "killed", b"")
    assert model.turn(entry).outcome is Outcome.INTERRUPTED
    model.finish()


def test_resume_runs_it_again_with_the_same_routing_fields() -> None:
    model = ModelDeployment(on_interrupt="resume")
    entry = model.deliver(channel=b"red", sender=b"ann", message_id=b"m")
    model.talk()
    die(model)
    turn = model.turn(entry)
    assert (turn.state, turn.attempt, turn.starts) == (State.DISPATCHED, 2, 2)
    assert model.runner.runs[turn.id].resumed
    model.finish()
    (answer,) = (added for added in model.redis.outbox if added.turn_id == turn.id)
    assert (answer["outcome"], answer["sender"], answer["channel"]) == ("completed", "ann", "red")


@pytest.mark.parametrize("most", [1, 3])
def test_resume_gives_up_at_its_limit(most: int) -> None:
    model = ModelDeployment(on_interrupt="resume", dispatch_attempts_max=most)
    entry = model.deliver(b"poison", message_id=b"m")
    model.talk()
    for starts in range(1, most):
        assert (model.state(entry), model.turn(entry).starts) == (State.DISPATCHED, starts)
        die(model)
    assert model.runner.went[model.turn(entry).id] == most
    assert model.state(entry) is State.DISPATCHED
    die(model)
    turn = model.turn(entry)
    assert (turn.state, turn.intent, turn.starts) == (State.REPLYING, State.DEAD, most)
    model.finish()
    assert model.state(entry) is State.DEAD
    assert model.outcomes(entry) == [Outcome.POISONED]
    (letter,) = model.redis.dead
    assert (letter["content"], letter["message_id"]) == ("poison", "m")
    assert "reply" not in letter.fields
    assert len(model.notes("poisoned")) == 1
    assert model.runner.went[turn.id] == most


def test_a_resumed_turn_that_cannot_start_does_not_deny_its_first_run() -> None:
    model = ModelDeployment(on_interrupt="resume")
    entry = stages.running(model)
    model.runner.refusing = "no_such_program"
    die(model)
    model.finish()
    ((outcome, text),) = model.answers(entry)
    assert outcome == Outcome.START_FAILED
    assert "may have done part of the work" in text
    assert "Nothing ran" not in text


def test_crashes_of_the_daemon_spend_no_start() -> None:
    model = ModelDeployment(on_interrupt="resume", dispatch_attempts_max=1)
    entry = stages.running(model)
    for _ in range(5):
        model.restart()
        model.talk()
    assert model.turn(entry).starts == 1
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_hold_tells_the_sender_and_lets_the_channel_go_on() -> None:
    model = ModelDeployment(on_interrupt="hold")
    entry = stages.running(model)
    behind = stages.other(model)
    assert model.state(behind) is State.RECEIVED
    die(model)
    assert model.turn(entry).intent is State.HELD
    assert model.state(behind) is State.DISPATCHED
    model.settle_all()
    assert model.state(entry) is State.HELD
    assert model.answers(entry) == [(Outcome.HELD, NOTICES[Outcome.HELD])]
    assert model.turn(entry).content == b"do it", "it may be needed again"
    model.finish()
