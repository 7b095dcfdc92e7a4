"""An agent's warnings and abandoned text are no part of its answer."""

import json

import pytest

from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.runs.acp_run import NO_REPLY
from tests.unit.runner.turns.conftest import STUB

CLAUDE = [*STUB, "claude-agent-acp"]
WARNING = 'update {"sessionUpdate": "notice", "severity": "warning", "title": "No *socket*"}'
SHOWN = r"(Warning from the agent: No \*socket\*)"


def report(**message):
    return f"notify _claude/sdkMessage {json.dumps({'message': message})}"


def write(message_id, text):
    chunk = {"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": text}}
    return f"update {json.dumps(chunk | {'messageId': message_id})}"


def stream(message_id, *blocks):
    steps = [report(event={"type": "message_start", "message": {"id": message_id}})]
    for index, text in enumerate(blocks):
        steps += [report(event={"index": index, "delta": {"text": text}}), write(message_id, text)]
    return "\n".join(steps)


def abandon(index=0, **fields):
    return report(abandoned_blocks={"from_block_index": index}, **fields)


async def test_a_warning_follows_the_answer_and_never_passes_for_one(runner):
    await runner.start(command=CLAUDE)
    assert await runner.say(f"{WARNING}\nPar\n{WARNING}\nis") == f"Paris\n\n{SHOWN}"
    assert await runner.say(f"{WARNING}\ntool edit a") == f"{NO_REPLY}\n\n{SHOWN}"
    assert await runner.say(f"{WARNING}\n{QUIET_REPLY}") == QUIET_REPLY
    failed = await runner.run(WARNING)
    assert (failed.outcome, failed.heard.decode()) == ("agent_error", SHOWN)


@pytest.mark.suite("ci")
async def test_answers_show_a_warning_once_in_a_conversation(runner):
    await runner.start(command=CLAUDE)
    steps = f"{WARNING}\nParis"
    assert await runner.say(f"{WARNING}\n{QUIET_REPLY}") == QUIET_REPLY
    assert await runner.say(steps) == f"Paris\n\n{SHOWN}"
    assert await runner.say(steps) == "Paris"
    await runner.start(command=CLAUDE)
    assert await runner.say(steps) == "Paris"
    assert "No key" in await runner.say(steps.replace("*socket*", "key"))
    for _ in range(2):
        assert "socket" in await runner.say(steps.replace("warning", "error"))
    assert SHOWN in await runner.say(steps, session="other")
    await runner.say("/clear")
    assert SHOWN in await runner.say(steps)


async def test_text_is_dropped_only_if_claude_has_abandoned_and_replaced_it(runner):
    await runner.start(command=CLAUDE)
    unstreamed = report(type="assistant", message={"id": "b", "content": [{"text": "Paris"}]})
    start = stream("a", "Par")
    for *steps, reply in [
        (start, abandon(), stream("b", "Ro"), abandon(), stream("c", "Rome"), "Rome"),
        (stream("a", "Kept.", "Par"), abandon(1), stream("b", "Rome"), "Kept.\n\nRome"),
        (start, abandon(), unstreamed, write("b", "is"), "Paris"),
        (start, stream("b", "Rome"), "Par\n\nRome"),
        (start, abandon(parent_tool_use_id="subagent"), stream("b", "Rome"), "Par\n\nRome"),
        (start, abandon(), "Par"),
    ]:
        assert await runner.say("\n".join(steps)) == reply
