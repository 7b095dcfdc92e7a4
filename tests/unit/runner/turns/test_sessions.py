"""A session outlives its process."""

import json

import pytest

from corral.runner.acp.session.selectors import Selectors
from tests.suites import sample_cases


@pytest.mark.parametrize(
    "error",
    sample_cases(
        [
            {"message": "Invalid request", "data": {"reason": "thread_active_writer"}},
            {"message": "Session 12 is already in use"},
        ],
        every=2,
    ),
)
async def test_a_session_that_is_open_elsewhere_is_kept(runner, error):
    await runner.start()
    session = await runner.say("show sessionId")
    await runner.start(environment={"RESUME_ERROR": json.dumps({"code": -32600, **error})})
    refused = await runner.run("hello")
    assert refused.outcome == "start_failed"
    assert "This session is open elsewhere" in refused.detail
    await runner.start()
    assert await runner.say("show sessionId") == session


@pytest.mark.suite("ci")
@pytest.mark.parametrize(("first", "is_lost"), [("!mode", False), ("hello", True)])
async def test_only_a_session_with_a_prompt_is_reported_as_lost(runner, first, is_lost):
    await runner.start()
    await runner.say(first)
    await runner.start(environment={"RESUME_ERROR": '{"code": -32002, "message": "Not found"}'})
    assert ("could not restore" in await runner.say("hello")) == is_lost


def test_only_the_current_models_efforts_are_offered():
    model = {"id": "model", "options": [{"value": "small"}]}
    effort = {"id": "depth", "category": "thought_level", "options": [{"value": "high"}]}
    selectors = Selectors()
    selectors.apply({"configOptions": [model, effort]})
    assert selectors.build_request("effort", "high")[1] == {"configId": "depth", "value": "high"}
    selectors.apply({"configOptions": [model]})
    assert not selectors["effort"].choices
