"""An isolated agent's task is counted by its proxy, and stopped at its cap."""

import json
import sys

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from corral.chat_agent import main as chat_agent
from corral.core.wire.chats import Chat
from corral.core.wire.costs import TaskCost
from corral.runner.network.counting.files import Entry, encode_entry
from corral.runner.network.counting.usage import Usage
from corral.runner.protocol.messages import Forget, Go, Late, Progress, Query, RunState
from corral.runner.spending import tally
from tests.harness.agents.lab import write
from tests.unit.runner.turns.test_isolation import isolate

__all__ = ["isolate"]
pytestmark = pytest.mark.suite("ci")
PRICES = {"m": {"input_mtok": 0, "output_mtok": 100}}
CALL = """curl -sf -o /dev/null -H "x-api-key: $ANTHROPIC_API_KEY" -d {} \\
    $ANTHROPIC_BASE_URL/v1/messages"""
FOREVER = "while :; do sh call; sleep 0.05; done"
NOTICE = (
    "I stopped this task, because it has used up its cap of $1.00. "
    "It has cost $1.20 (an estimate in USD)."
)


def billed(task, micros):
    return TaskCost(task, micros, billed_micros=micros)


def chat(task, **fields):
    return {"chat": Chat("room", task=task, **fields).encode().encode()}


@pytest.fixture
async def model(isolate, tmp_path):
    """Each response costs $0.30."""

    async def respond(request):
        if request.path == "/api/show":  # the chat agent asks whether this is Ollama
            return web.Response(status=404)
        server.count += 1
        if request.path.endswith("/chat/completions"):
            choice = {"message": {"role": "assistant", "content": "Hi."}, "finish_reason": "stop"}
            usage = {"prompt_tokens": 1, "completion_tokens": 3000}
            return web.json_response({"model": "m", "choices": [choice], "usage": usage})
        usage = {"input_tokens": 0, "output_tokens": 3000}
        return web.json_response({"type": "message", "model": server.name, "usage": usage})

    async def start(**settings):
        url = f"http://127.0.0.1:{server.port}"
        environment = {"ANTHROPIC_API_KEY": "the-real-key-1234", "ANTHROPIC_BASE_URL": url}
        defaults = {"environment": environment, "task_cost_max": 1, "prices": PRICES}
        await isolate(**defaults | settings)

    write(tmp_path / "work/call", CALL)
    async with RawTestServer(respond) as server:
        server.count = 0
        server.name = "m"
        server.start_runner = start
        yield server


EXEC = {"kind": "exec", "command": ["sh"]}
KINDS = pytest.mark.parametrize(
    ("settings", "step"), [({}, "sh "), (EXEC, "")], ids=["acp", "exec"]
)


@KINDS
async def test_only_a_persons_retry_continues_a_capped_task(runner, model, settings, step):
    await model.start_runner(**settings)
    stopped = await runner.run(step + FOREVER, **chat("one"))
    assert (stopped.failure.kind, stopped.detail) == ("task_cap", NOTICE)
    assert not stopped.failure.safe_stop_ms
    assert (stopped.task_cost, stopped.cost_micros) == (billed("one", 1_200_000), 1_200_000)

    await model.start_runner(**settings)
    refused = await runner.run(step + FOREVER, **chat("one", retry=True))
    assert (refused.detail, refused.cost_micros, model.count) == (NOTICE, 0, 4)

    for _ in range(2):  # the second is the same grant
        granted = await runner.run(step + FOREVER, **chat("one", retry=True, grant="job"))
        assert "$1.00 once more. It has cost $2.40" in granted.detail
        assert model.count == 8
    other = await runner.run(f"{step}sh call; echo done", **chat("two"))
    assert (other.outcome, other.task_cost) == ("completed", billed("two", 300_000))


@KINDS
async def test_each_request_without_a_bridge_is_a_task(runner, model, settings, step):
    await model.start_runner(**settings)
    for count in (4, 8):
        assert (await runner.run(step + FOREVER, chat=None)).detail == NOTICE
        assert model.count == count


@KINDS
async def test_a_task_stops_at_25_by_default(runner, model, settings, step):
    dear = {"m": {"input_mtok": 0, "output_mtok": 3000}}
    await model.start_runner(**settings, task_cost_max=None, prices=dear)
    stopped = await runner.run(step + FOREVER)
    assert "its default cap of $25.00. It has cost $27.00" in stopped.detail
    await model.start_runner(**settings, task_cost_max=False, prices=dear)
    result = await runner.run(f"{step}for n in 1 2 3 4; do sh call; done; echo done")
    assert (result.outcome, result.task_cost.micros) == ("completed", 36_000_000)
    await model.start_runner(**settings, task_cost_max=None, environment={})
    assert await runner.say(f"{step}printf done") == "done"


async def test_a_newer_model_is_a_guess_in_the_notice_and_the_usage(runner, model):
    model.name = "claude-opus-9"
    await model.start_runner(task_cost_max=0.1)
    stopped = await runner.run(f"sh {FOREVER}")
    assert stopped.task_cost.is_guess
    assert "It has cost $0.15 (a guess in USD" in stopped.detail
    assert "$0.15 (a guess in USD" in await runner.say("!usage")


async def test_a_program_keeps_the_reply_that_has_reached_the_cap(runner, model):
    await model.start_runner(**EXEC, task_cost_max=0.1)
    assert await runner.say("sh call; printf paid") == "paid"


async def test_the_chat_agents_usage_has_its_conversations_cost(runner, model):
    url = f"http://127.0.0.1:{model.port}"
    command = [sys.executable, "-IS", chat_agent.__file__, "--url", url, "--model", "m"]
    environment = {"OPENAI_API_KEY": "the-real-key-1234"}
    await model.start_runner(kind="exec", command=command, environment=environment)
    for _ in range(2):
        assert (await runner.run("hello")).task_cost.micros == 300_000
    assert "- Cost of this conversation: $0.60 (an estimate" in await runner.say("!usage")
    await runner.say("/clear")
    assert "Cost" not in await runner.say("!usage")


async def test_an_answer_belongs_to_the_task_that_has_asked(runner, model):
    await model.start_runner()
    question = await runner.run(f"sh sh call; sh call\nrun x\nsh {FOREVER}", chat=None)
    assert question.task_cost.micros == 600_000
    assert (await runner.answer(question, "yes", chat=None)).detail == NOTICE


async def test_background_work_is_charged_and_stopped_with_one_notice(runner, model, tmp_path):
    await model.start_runner(late_output=True)
    wait = "until test -e %s; do sleep 0.05; done"
    write(tmp_path / "work/job", f"{wait % 'first'}; sh call; {wait % 'rest'}; {FOREVER}")
    await runner.say("sh setsid sh job >/dev/null 2>&1 & echo started", **chat("one"))
    (tmp_path / "work/first").touch()
    report = await runner.wait_for(Late)
    assert (report.result.facts.get("is_cost_report"), report.result.task_cost) == (
        True,
        billed("one", 300_000),
    )

    (tmp_path / "work/rest").touch()
    runner.table.handle(Forget(report.turn, 1))
    while (notice := await runner.wait_for(Late)).result.facts.get("is_cost_report"):
        runner.table.handle(Forget(notice.turn, 1))
    assert (notice.result.detail, notice.result.failure.task) == (NOTICE, "one")
    assert b"Started, result unknown" in notice.result.work
    runner.table.handle(Forget(notice.turn, 1))
    await runner.stop()
    assert not list(runner.channels.glob("late-*/*/*.json"))
    assert model.count == 4


@KINDS
async def test_a_running_turn_and_a_lost_one_report_their_total(runner, model, settings, step):
    await model.start_runner(**settings)
    prepared = await runner.prepare(f"{step}sh call; sleep 600", **chat("one"))
    runner.table.handle(Go(prepared.turn, 1))
    assert (await runner.wait_for(Progress)).task_cost == billed("one", 300_000)
    await model.start_runner(**settings)
    runner.table.handle(Query(((prepared.turn, 1),)))
    assert (await runner.wait_for(RunState)).task_cost == billed("one", 300_000)


@pytest.mark.parametrize(
    ("settings", "step"), [({}, "sh "), (EXEC | {"command": ["sh", "-c", "sh; echo end"]}, "")]
)
async def test_usage_has_a_call_that_a_kill_has_cut_off(runner, model, settings, step):
    await model.start_runner(**settings)
    await runner.say(f"{step}echo started", **chat("one"))
    await runner.stop()
    (journal,) = runner.channels.glob("spending-*/*/*.calls")
    journal.write_bytes(encode_entry(Entry("cut", False, Usage(model="m", output_tokens=3000))))
    for _ in range(2):
        await model.start_runner(**settings)
        shown = await runner.run("!usage", **chat("two"))
        assert b"Cost of this conversation: $0.30" in shown.reply
        assert (shown.cost_micros, shown.task_cost) == (0, None)
    retried = await runner.run(f"{step}sh call; echo done", **chat("one", retry=True))
    assert retried.task_cost == billed("one", 600_000)
    assert "$0.60" in await runner.say("!usage")


@KINDS
async def test_a_count_that_cannot_be_stored_stops_only_a_capped_task(
    runner, model, settings, step, monkeypatch
):
    def refuse(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(tally, "write_durably", refuse)
    await model.start_runner(**settings)
    stopped = await runner.run(step + FOREVER)
    assert stopped.failure.kind == "uncounted"
    assert "cannot be stored (No space left on device)" in stopped.detail
    assert not model.count
    await model.start_runner(**settings, task_cost_max=None)
    assert await runner.say(f"{step}sh call && printf done") == "done"


@KINDS
async def test_a_cap_that_cannot_be_enforced_refuses_the_request(runner, model, settings, step):
    await model.start_runner(**settings, environment={})
    refused = await runner.run(f"{step}touch ran")
    assert refused.failure.kind == "uncounted"
    assert "task_cost_max cannot be enforced: its model has no API key" in refused.detail


async def test_usage_has_the_proxys_count_and_not_the_agents_report(runner, model):
    await model.start_runner(task_cost_max=None)
    report = {"sessionUpdate": "usage_update", "cost": {"amount": 7, "currency": "EUR"}}
    result = await runner.run(f"sh sh call; echo done\nupdate {json.dumps(report)}")
    assert (result.cost_micros, result.task_cost.micros) == (300_000, 300_000)
    assert "$0.30 (an estimate in USD)" in await runner.say("!usage")
    model.name = "nobody-sells-this"
    assert (await runner.run("sh sh call; echo done")).task_cost.has_unpriced
    assert "at least $0.30" in await runner.say("!usage")


async def test_without_a_proxy_a_tasks_total_is_the_sum_of_its_reports(runner):
    await runner.start()
    for task, amount, micros in (("one", 1, 1), ("two", 3, 2), ("one", 7, 5)):
        report = {"sessionUpdate": "usage_update", "cost": {"amount": amount, "currency": "USD"}}
        result = await runner.run(f"update {json.dumps(report)}\ndone", **chat(task))
        assert result.task_cost == TaskCost(task, micros * 1_000_000)
