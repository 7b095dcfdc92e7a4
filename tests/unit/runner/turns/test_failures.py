"""A failure reaches the bridge as data, so no decision depends on our sentences."""

import pytest

from corral.bridge.chat.retry_policy import list_events
from corral.core.failures import texts
from corral.core.wire.status_facts import decode
from corral.runner.protocol.messages import Finished, decode_event, encode_event
from tests.unit.cowboy.engine.test_phases import ModelDeployment, ask
from tests.unit.runner.turns.test_background_work import sdk_message
from tests.unit.runner.turns.test_continuations import CLAUDE, CRASH

SERVER = "sh sleep 600 >/dev/null 2>&1 &"
# A script, its failure's kind, what the bridge retries, whether nothing ran, and what is kept.
DECISIONS = [
    ("error odd", "unknown", [], False, ""),
    ("error odd", "repeated", [], False, ""),
    ("error You hit your limit, resets 3pm (UTC)", "usage_limit", ["limit"], True, ""),
    (f"thinking\nsync\n{CRASH}", "killed", ["kill"], False, ""),
    (f"thinking\n{SERVER}\nerror 529", "server", ["outage"], False, "kept"),
    ("error status 429", "rate_limit", ["outage"], True, "kept"),
    ("error status 429 spend limit reached", "spend_cap", [], True, "kept"),
    ("error invalid API key", "login", [], True, ""),
]


def pass_daemon(result):
    model = ModelDeployment(runner="acp")
    turn = model.turn(ask(model, b"red")).id
    model.runner.runs.clear()
    model.runner.events.append(decode_event(encode_event(Finished(turn, 1, result))))
    model.talk()
    model.settle_all()
    return decode(model.redis.outbox[-1]["corral_facts"]).failure


@pytest.mark.parametrize("nonsense", [pytest.param("", marks=pytest.mark.suite("ci")), "Blorp."])
async def test_decisions_are_the_same_in_any_words(runner, monkeypatch, blockbuster, nonsense):
    for table in (texts.CAUSES, texts.WAITS, texts.OBSTACLES, texts.LEFTOVERS):
        for key, sentence in table.items():
            monkeypatch.setitem(table, key, nonsense or sentence)
    await runner.start(command=CLAUDE, auto_continue=True)
    for script, *expected in DECISIONS:
        result = await runner.run(script)
        failure = pass_daemon(result)
        events = list_events(result.outcome, failure)
        assert [failure.kind, events, failure.nothing_ran, failure.leftovers] == expected
        assert not failure.actions
        assert nonsense in result.detail or failure.kind == "killed"


async def test_the_providers_code_counts_although_the_error_lacks_it(runner):
    await runner.start(command=CLAUDE, auto_continue=True)
    code = "enforced_spend_limit_reached"
    report = sdk_message(type="result", is_error=True, result="429", api_error_code=code)
    result = await runner.run(f"{report}\nerror status 429")
    assert "higher tier" in result.detail
    assert not result.failure.safe_stop_ms


@pytest.mark.suite("ci")
async def test_a_failure_that_is_reported_again_after_the_response_has_one_notice(runner):
    await runner.start(command=CLAUDE, late_output=True)
    again, timed = (
        sdk_message(type="result", is_error=True, result=error)
        for error in ("/login", "overloaded")
    )
    result = await runner.run(f"{SERVER}\nerror Authentication required\npause\n{again}\n{timed}")
    assert result.failure.kind == "login"
    assert (await runner.continue_late()).result.failure.kind == "server"
