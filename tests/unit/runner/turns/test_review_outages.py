"""A model that gives up because its calls cannot be reviewed has not answered."""

import itertools

import pytest

from corral.bridge.chat.retry_policy import list_events
from corral.runner.acp.errors import ErrorSigns, allow_retry
from corral.runner.protocol.messages import Forget, Late
from tests.suites import sample_cases
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.test_background_work import sdk_message, update
from tests.unit.runner.turns.test_continuations import CLAUDE
from tests.unit.runner.turns.updates import list_updates

CODEX = [*STUB, "codex-acp", "2.14.1"]
START = update("tool_call", kind="execute", rawInput={"command": "make"})
FAILED = "Automatic approval review failed: "


def deny_as_claude(reason, message=""):
    response = {"decisionReasonType": "classifier", "decisionReason": reason, "message": message}
    meta = {"claudeCode": {"toolName": "Bash", "toolResponse": response}}
    return f"{START}\n{update(status='failed', _meta=meta)}"


def review_as_codex(status, rationale="", risk=None):
    review = {"status": status, "riskLevel": risk, "rationale": rationale}
    key = "guardian_assessment:1"
    end = "completed" if status == "approved" else "failed"
    steps = [
        START,
        update("tool_call", toolCallId=key, kind="think"),
        update(toolCallId=key, status=end, rawOutput={"targetItemId": "call", "review": review}),
        update(status=end),
    ]
    return "\n".join(steps)


CLAUDE_DOWN = deny_as_claude("Classifier unavailable", "It gave no verdict (timed out)")
CLAUDE_REFUSAL = deny_as_claude("[Production] It makes the server unavailable")
CODEX_DOWN = review_as_codex("denied", f"{FAILED}exceeded retry limit, last status: 429")
CODEX_REFUSAL = review_as_codex("denied", f"{FAILED}status 503", risk="high")
OUTAGE = ["outage"]
ENDINGS = {
    "claude": [
        (CLAUDE_REFUSAL, []),
        (f"{CLAUDE_DOWN}\n{CLAUDE_REFUSAL}", []),
        (f"{CLAUDE_DOWN}\ntool execute make", []),
        (deny_as_claude("Classifier unavailable", "The request failed with HTTP 400"), []),
        (deny_as_claude("Classifier unavailable", "No verdict (input too long)"), []),
        (f"tool execute ls\n{CLAUDE_DOWN}\ntool read a\n{CLAUDE_DOWN}\ntool read a", OUTAGE),
        (f"tool edit a\n{CLAUDE_DOWN}", ["progress", *OUTAGE]),
    ],
    "codex": [
        (CODEX_REFUSAL, []),
        (f"{CODEX_DOWN}\n{CODEX_REFUSAL}", []),
        (f"{CODEX_DOWN}\n{review_as_codex('approved')}", []),
        (review_as_codex("denied", f"{FAILED}unexpected status 401"), []),
        (review_as_codex("aborted"), []),
        (CODEX_DOWN, OUTAGE),
        (f"{review_as_codex('approved')}\n{review_as_codex('timedOut')}", ["progress", *OUTAGE]),
    ],
}


@pytest.mark.parametrize(
    ("steps", "events"), [*ENDINGS["claude"], *ENDINGS["codex"]], ids=itertools.count()
)
def test_only_a_review_that_is_out_of_service_is_an_outage(steps, events):
    signs = ErrorSigns()
    for sent in list_updates(f"{steps}\nI give up."):
        signs.update(sent)
    error = signs.take_review_error()
    assert bool(error) == bool(events)
    if error:
        result = allow_retry(error.build_notice())
        assert list_events(result.outcome, result.failure) == events
        assert "review of its commands" in result.detail


@pytest.mark.parametrize(
    ("agent", "command"), sample_cases([("claude", CLAUDE), ("codex", CODEX)], every=2)
)
async def test_a_turn_is_retried_after_an_outage_of_its_review(runner, agent, command):
    await runner.start(command=command, auto_continue=True)
    refusal, *_, outage, after_progress = ENDINGS[agent]
    for steps, events in (refusal, outage, after_progress):
        result = await runner.run(f"{steps}\nI give up.")
        assert list_events(result.outcome, result.failure) == events, steps
        assert result.outcome == ("agent_error" if events else "completed")
        assert ("review of its commands" in result.detail) == bool(events)
        assert b"I give up." in result.reply


@pytest.mark.suite("ci")
async def test_an_outage_of_the_review_in_the_agents_own_turn_keeps_its_text(runner):
    await runner.start(command=CLAUDE, auto_continue=True, late_output=True)
    result = sdk_message(
        type="result",
        is_error=True,
        result="I give up.",
        terminal_reason="completed",
        permission_denials=[{"auto_mode_unchecked": "no_verdict"}],
    )
    start, end = (
        sdk_message(subtype="session_state_changed", state=state) for state in ("running", "idle")
    )
    await runner.run(f"Hello\nend\n{start}\n{CLAUDE_DOWN}\nI give up.\n{result}\n{end}")
    message = await runner.continue_late()
    assert message.result.reply == b"I give up."
    runner.table.handle(Forget(message.turn, 1))
    notice = (await runner.wait_for(Late)).result
    assert list_events(notice.outcome, notice.failure) == OUTAGE


@pytest.mark.suite("ci")
async def test_claude_may_end_the_turn_itself_and_a_lasting_error_still_counts(runner):
    await runner.start(command=CLAUDE, auto_continue=True)
    stop = deny_as_claude("Auto mode unavailable — stopped after repeated responses")
    result = await runner.run(f"{stop}\nerror Auto mode is unavailable — no safety verdict")
    assert list_events(result.outcome, result.failure) == OUTAGE
    assert (await runner.run(f"{CLAUDE_DOWN}\nerror invalid API key")).failure.kind == "login"
