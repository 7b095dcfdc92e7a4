"""A producer that asks is told what its turn waits for. Waiting turns keep their order."""

import pytest

from corral.core.wire.push_line import LABEL
from corral.core.wire.status_facts import Failure, StatusFacts, Todo, decode
from corral.cowboy.streams.connection import Full
from corral.runner.protocol.messages import (
    QUESTIONS_OPEN,
    Finished,
    Progress,
    RunPhase,
    RunResult,
    RunState,
)
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.model_redis import Faults


def ask(model, channel, **fields):
    entry = model.deliver(channel=channel, corral_report=b"1", **fields)
    model.talk()
    return entry


def pass_second(model):
    """Return the phases that reach the outbox."""
    before = len(model.redis.outbox)
    model.later(1_000)
    model.tick()
    model.talk()
    model.settle_all()
    return [one["corral_phase"] for one in model.redis.outbox[before:] if one["slot"] == "progress"]


@pytest.mark.parametrize("runner", ["exec", "acp", "tamq"])
def test_waits_are_reported_once_and_again_after_a_kill(runner):
    model = ModelDeployment(runner=runner, turns_concurrent_max=1)
    first = ask(model, b"red")
    ask(model, b"red")
    ask(model, b"blue")
    model.deliver(channel=b"plain")
    assert pass_second(model) == ["started", "conversation", "busy"]
    assert pass_second(model) == []
    model.restart()
    assert pass_second(model) == ["started", "conversation", "busy"]
    model.driver.shared.is_restart_pending = lambda: True
    model.end_run(first)
    assert pass_second(model) == ["restart", "restart"]
    model.driver.shared.is_restart_pending = lambda: False
    model.lose_runner()
    assert pass_second(model) == ["agent", "agent"]
    model.connect_runner()
    model.talk()
    assert pass_second(model) == ["busy", "started"]


def test_a_quick_reply_gets_no_report(model: ModelDeployment):
    entry = ask(model, b"red")
    model.later(900)
    model.tick()
    model.end_run(entry)
    pass_second(model)
    assert model.outcomes(entry) == ["completed"]


def test_a_refused_report_is_repeated(model: ModelDeployment):
    ask(model, b"red")
    model.later(1_000)
    model.tick()
    model.settle_all(Faults(outbox=Full("OOM")))
    assert pass_second(model) == ["started"]


def test_a_wake_waits_until_its_session_is_shown_it():
    model = ModelDeployment(runner="tamq")
    turn = model.turn(ask(model, b"red"))
    for phase in ("busy", "started"):
        model.driver.on_runner_event(Progress(turn.id, 1, b"", b"", phase=phase))
        assert pass_second(model) == [phase]
    assert model.turn(turn.entry).started_at_ms == model.clock.wall_ms()


def test_a_newcomer_does_not_overtake_a_refused_turn():
    model = ModelDeployment(runner="acp")
    model.runner.refusing = QUESTIONS_OPEN
    first = ask(model, b"red")
    assert pass_second(model) == ["questions"]
    model.runner.refusing = ""
    second = ask(model, b"blue")
    assert model.runner.running == [model.turn(first).id, model.turn(second).id]


def test_an_answer_passes_a_full_backlog_of_newcomers():
    limits = {"backlog_max": 2, "channel_backlog_max": 2, "read_count": 1}
    model = ModelDeployment(runner="acp", turns_concurrent_max=1, **limits)
    model.runner.refusing = QUESTIONS_OPEN
    entries = [ask(model, b"%d" % number) for number in range(4)]
    model.fetch_all()
    assert pass_second(model) == ["questions"] * 4
    assert len(model.driver.machine.turns.open) == 2
    assert model.driver.read_capacity() > 0
    model.runner.refusing = ""
    answer = ask(model, b"asker", corral_approval=b"id")
    assert model.runner.running == [model.turn(answer).id]
    model.quiesce()
    assert [model.outcomes(entry)[-1] for entry in entries] == ["completed"] * 4


@pytest.mark.parametrize(
    ("outcome", "detail", "fields", "failure"),
    [
        ("start_failed", "", {}, Failure(nothing_ran=True)),
        ("exit_nonzero", "", {"failure": Failure(nothing_ran=True)}, Failure(nothing_ran=True)),
        ("agent_error", "", {"failure": Failure(is_outage=True)}, Failure(is_outage=True)),
        ("agent_error", "", {"failure": Failure(made_progress=True)}, Failure(made_progress=True)),
        ("audio_not_understood", "", {"transcription": "slow"}, Failure(transcriber_failed=True)),
        (
            "agent_error",
            "",
            {"work": b"Ran.", "failure": Failure(resets_at_ms=7)},
            Failure("Ran.", resets_at_ms=7),
        ),
        (
            "exit_nonzero",
            "asks to wait 2 h, until 2100-01-01 00:00 UTC",
            {},
            Failure(resets_at_ms=4_102_444_800_000),
        ),
    ],
)
def test_progress_and_notices_carry_their_facts(outcome, detail, fields, failure):
    model = ModelDeployment(runner="acp", progress=True)
    turn = model.turn(ask(model, b"red")).id
    todo = StatusFacts(todo=Todo("test", 0, 1))
    model.driver.on_runner_event(Progress(turn, 1, b"", b"", facts=todo.encode().encode()))
    model.tick()
    model.settle_all()
    model.runner.runs.clear()
    model.runner.events.append(Finished(turn, 1, RunResult(outcome, b"", detail, True, **fields)))
    model.talk()
    model.settle_all()
    sent = [decode(one["corral_facts"]) for one in model.redis.outbox]
    assert sent == [StatusFacts(todo=todo.todo, reports_progress=True), StatusFacts(failure)]


@pytest.mark.parametrize(("policy", "sent"), [("notify", [7]), ("hold", [0]), ("resume", [])])
def test_a_safe_stop_is_reported_only_if_no_policy_acts_on_the_turn(policy, sent):
    model = ModelDeployment(runner="acp", on_interrupt=policy)
    turn = model.turn(ask(model, b"red")).id
    model.runner.runs.clear()
    model.runner.events.append(
        RunState(turn, 1, RunPhase.UNKNOWN, None, b"", Failure(safe_stop_ms=7))
    )
    model.talk()
    model.settle_all()
    assert [decode(one["corral_facts"]).failure.safe_stop_ms for one in model.redis.outbox] == sent


@pytest.mark.parametrize("outcome", ["killed", "agent_error"])
def test_a_notice_ends_with_what_was_pushed(outcome):
    model = ModelDeployment(runner="acp")
    entry = ask(model, b"red", message_id=b"m")
    model.cancel(b"m")
    model.runner.runs.clear()
    result = RunResult(outcome, b"So far.", "", True, failure=Failure(pushes="Pushed."))
    model.driver.on_runner_event(Finished(model.turn(entry).id, 1, result))
    model.tick()
    model.settle_all()
    notice = model.redis.outbox[0]
    assert notice["content"].endswith("\n\nPushed.")
    assert decode(notice["corral_facts"]).failure.pushes == "Pushed."


def test_a_question_that_a_cancel_overtakes_keeps_its_pushes():
    model = ModelDeployment(runner="acp")
    entry = ask(model, b"red", message_id=b"m")
    model.cancel(b"m")
    model.runner.runs.clear()
    line = f"{LABEL} Pushed."
    result = RunResult("input_required", f"May I?\n\n{line}".encode(), "", True, approval="q")
    model.driver.on_runner_event(Finished(model.turn(entry).id, 1, result))
    model.tick()
    model.settle_all()
    notice = model.redis.outbox[0]
    assert (notice["outcome"], decode(notice["corral_facts"]).failure.pushes) == ("cancelled", line)


def test_progress_is_activity_for_its_turn_and_those_that_wait():
    model = ModelDeployment(runner="acp", progress=True)
    active, waiting, silent = (model.turn(ask(model, name)) for name in (b"a", b"a", b"b"))
    model.later(1_000)
    model.driver.on_runner_event(Progress(active.id, 1, b"", b""))
    model.tick()
    times = model.driver.machine.turns.list_activity_ms()
    assert times[active.row] == times[waiting.row] > times[silent.row]
