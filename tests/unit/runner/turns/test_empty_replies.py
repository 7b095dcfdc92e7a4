"""A turn without text claims only what the agent has reported."""

import json

from corral.core.failures.kinds import Kind
from corral.core.failures.texts import CAUSES
from corral.runner.acp.session import slash_commands
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.runs.acp_run import COMPACTED, NO_REPLY
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.test_asides import CLAUDE


def report_compaction(status):
    started = {"sessionUpdate": "tool_call", "title": "Compact conversation", "kind": "think"}
    ended = {"sessionUpdate": "tool_call_update", "status": status}
    ended["content"] = [{"type": "content", "content": {"type": "text", "text": "API error 404"}}]
    return "\n".join(f"update {json.dumps(one | {'toolCallId': 'c'})}" for one in (started, ended))


async def test_a_compaction_succeeds_only_if_the_agent_says_so(runner):
    await runner.start()
    assert await runner.say(report_compaction("completed")) == COMPACTED
    assert await runner.say(report_compaction("in_progress")) == NO_REPLY
    assert await runner.say("fail edit a.txt") == NO_REPLY
    assert await runner.say(report_compaction("failed") + "\nThe answer") == "The answer"
    failed = await runner.run(report_compaction("failed"))
    assert failed.outcome == "failed"
    assert failed.reply == b"The agent could not compact the conversation.\n\nAPI error 404"


async def test_a_model_that_returns_nothing_fails_unless_no_reply_is_due(runner):
    await runner.start(command=CLAUDE)
    thought = {"sessionUpdate": "agent_thought_chunk", "content": {"type": "text", "text": "Hm"}}
    for script in (
        'update {"sessionUpdate": "session_info_update"}',
        f"update {json.dumps(thought)}",
    ):
        failed = await runner.run(script)
        assert (failed.outcome, failed.detail) == ("agent_error", CAUSES[Kind.EMPTY_RESPONSE])
        assert failed.failure.nothing_ran
    quiet = json.dumps(thought | {"instruction": QUIET_REPLY})
    for script in ("tool edit a.txt", "todo completed", f"update {quiet}", "/silent"):
        assert await runner.say(script) == NO_REPLY, script


async def test_a_custom_agents_silence_does_not_prove_that_nothing_ran(runner, clock):
    clock.skip_waits(slash_commands, 2)
    await runner.start(command=[*STUB, "my-claude-bot", "1.0"], auto_continue=True)
    assert await runner.say('update {"sessionUpdate": "session_info_update"}') == NO_REPLY
    outage = (await runner.run("error ECONNREFUSED")).failure
    assert outage.safe_stop_ms
    assert not outage.nothing_ran
    for steps in ("/silent\nerror ECONNREFUSED", "sh kill -9 $PPID"):
        failure = (await runner.run(steps)).failure
        assert (failure.safe_stop_ms, failure.obstacle) == (0, "no_proof"), steps
