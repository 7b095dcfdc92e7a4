"""A chat is not shown the same text twice, and nothing that it has not seen is dropped."""

import json

import pytest

from corral.bridge.matrix.messages import HOW_TO_ANSWER
from corral.core.wire import attachments, status_facts
from corral.runner.acp.output.passages import HEADING
from corral.runner.acp.questions.approvals import Permission
from corral.runner.protocol.messages import Go, Progress
from corral.runner.replies.choices import Choice
from tests.unit.runner.turns.test_asides import CLAUDE

TWO_STEPS = "First I build.\nrun make\ntool read a\nNow I test.\nrun pytest\ntool read b\nAll pass."
PLAN = {"toolCallId": "p", "title": "Start?", "rawInput": {"plan": "Rewrite it all."}}


async def test_explanations_and_instructions_are_shown_once(runner):
    await runner.start(allow_always=True)
    first = await runner.run(TWO_STEPS)
    assert first.reply.startswith(b"First I build.")
    assert b"Expires in" in first.reply
    second = await runner.answer(first, "yes")
    *_, warning, instructions = second.reply.decode().split("\n\n")
    assert b"Now I test." in second.reply
    assert "also covers other people's requests" in warning
    assert instructions == (
        "Reply **yes**, **always**, **no**, a listed option, "
        "or **yes every time** (even if its files change)."
    )
    reply = (await runner.answer(second, "yes")).reply.decode()
    assert reply == f"All pass.\n\n{HEADING}\n\n> allow_once"
    assert b"Expires in" in (await runner.run("run make")).reply


@pytest.mark.parametrize("names", [("Allow", "Reject"), ("Yes, proceed", "No, provide feedback")])
def test_a_commands_question_is_short(names):
    options = [Choice("y", names[0], kind="allow_once"), Choice("n", names[1], kind="reject_once")]
    call = {"kind": "execute", "rawInput": {"command": "make"}}
    permission = Permission(call, None, options, remember=list)

    def count_words():
        return len(permission.describe(43_200, "")[0].replace("```\nmake\n```", "").split())

    assert count_words() + len(HOW_TO_ANSWER.split()) <= 30
    permission.known_instructions = permission.list_instructions()
    assert count_words() <= 15


@pytest.mark.suite("ci")
async def test_a_repeated_refusal_names_a_new_conversation(runner):
    await runner.start()
    refusal = "error No tool output found for function call call_{}."
    first = await runner.run(refusal.format("a1"))
    assert first.detail == "the operator can see the cause"
    assert "send !new" in (await runner.run(refusal.format("b2"))).detail
    assert "send /clear" in (await runner.run(refusal.format("b2"), chat=None)).detail
    await runner.run("It works again.")
    for script in (refusal.format("c3"), "error oops", "error ECONNREFUSED", "error ECONNREFUSED"):
        assert "!new" not in (await runner.run(script)).detail


@pytest.mark.suite("ci")
async def test_a_client_without_a_chat_gets_everything(runner):
    await runner.start()
    result = await runner.run(f"Why.\ncall {json.dumps(PLAN)}\nEnd.", chat=None)
    assert b"Rewrite it all." in (await runner.answer(result, "go ahead", chat=None)).reply
    reply = (await runner.answer(result, "yes", chat=None)).reply.decode()
    assert reply == f"End.\n\n{HEADING}\n\n> Why."


@pytest.mark.suite("ci")
async def test_a_plan_is_not_posted_again(runner):
    await runner.start()
    question = await runner.run(f"Rewrite it all.\ncall {json.dumps(PLAN)}")
    assert question.reply.count(b"Rewrite it all.") == 1
    again = (await runner.answer(question, "go ahead")).reply
    assert again.startswith(b"That was not a plain yes or no.\n\nThe plan is above.")
    assert b"Rewrite" not in again
    result = await runner.answer(question, "no")
    assert result.reply == b"(Permission was denied, and the agent stopped.)"


@pytest.mark.suite("ci")
async def test_a_shortened_explanation_and_linked_files_are_still_sent(runner):
    await runner.start()
    long = "Start " + "word " * 700 + "end."
    call = f"call {json.dumps(PLAN)}"
    first = await runner.run(f"{long}\n{call}\nsh echo x > a.txt\nSee [it](a.txt).\n{call}\nEnd.")
    assert b"Start word" not in first.reply
    result = await runner.answer(await runner.answer(first, "yes"), "yes")
    assert result.reply.decode() == f"{long}\n\nEnd."
    assert [file.name for file in attachments.decode(result.attachments)] == ["a.txt"]


async def test_a_withdrawn_question_may_never_have_been_posted(runner):
    await runner.start(progress=True)
    question = await runner.run("Why.\nwithdraw")
    runner.resume_agent()
    while not (await runner.wait_for(Progress)).withdrawn:
        pass
    assert (await runner.answer(question, "(withdrawn)")).reply.startswith(b"Why.")


@pytest.mark.suite("ci")
async def test_the_todo_list_and_a_reset_are_reported_as_data(runner):
    await runner.start(progress=True)
    failed = await runner.run("error You've hit your limit, resets 8am (UTC)")
    assert failed.failure.resets_at_ms % 86_400_000 == (8 * 60 + 1) * 60_000
    prepared = await runner.prepare("todo completed pending in_progress\npause")
    runner.table.handle(Go(prepared.turn, 1))
    report = await runner.wait_for(Progress)
    runner.resume_agent()
    assert status_facts.decode(report.facts).todo == status_facts.Todo("item 2", 1, 3)


@pytest.mark.suite("ci")
async def test_nothing_ran_if_a_known_error_comes_before_any_output(runner):
    await runner.start(command=CLAUDE)
    limit = "You've hit your limit, resets 8am (UTC)"
    for script, nothing_ran in {
        f"error {limit}": True,
        f"{limit}\nerror {limit}": True,
        "error ECONNREFUSED": True,
        "error oops": False,
        f"tool read a\nerror {limit}": False,
        f"I have pushed it.\nerror {limit}": False,
    }.items():
        assert (await runner.run(script)).failure.nothing_ran == nothing_ran, script
    question = await runner.run(f"run make\nerror {limit}")
    assert not (await runner.answer(question, "yes")).failure.nothing_ran
