"""Questions, plans and repeated commands, as the real adapters send them."""

import contextlib

import pytest

from corral.local.stack.bridge import ghost_of
from tests.agents.test_late import LateChain
from tests.agents.test_turns import (
    CLAUDES,
    call,
    lab,
    propose_plan,
    runner_for,
    share_channels,
)
from tests.contract.agents import AgentChannel, house_with
from tests.crash.test_chain_acp import Room
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import AGENT

__all__ = ["lab"]
pytestmark = pytest.mark.asyncio(loop_scope="module")

WHERE = {"title": "Where?", "options": ["staging", "production"]}


@contextlib.asynccontextmanager
async def open_chat(lab, agent, *, late_output=False, **settings):
    async with house_with(runner_for(lab, agent) | settings, late_output=late_output) as house:
        share_channels(house.deployment, lab)
        await house.start()
        yield AgentChannel(house)


async def test_codex_gets_an_answer_after_its_prompt_and_during_it(lab):
    command = "RUN{{echo shipped | tee log}} ESCALATE"
    async with open_chat(lab, "codex") as chat:
        ask = call("request_user_input_async", questions=[WHERE, {"title": "How?"}])
        question = await chat.say(ask + " THEN{{Built.}}")
        assert question.content.count(b"Where?") == 1, question.content
        question = await chat.answer(question, "2")
        approval = await chat.answer(question, command)
        assert b"shipped" in (await chat.answer(approval, "yes")).content
        assert len(lab.prompts("> Where?\n\nproduction")) == 1

        ask = call("request_user_input_async", questions=[WHERE])
        run = call(
            "exec_command",
            cmd="touch a",
            sandbox_permissions="require_escalated",
            justification="x",
        )
        question = await chat.say(f"{ask} NEXT {run}")
        approval = await chat.answer(question, "SAY{{Steered.}}")
        assert b"touch a" in approval.content
        assert b"Steered." in (await chat.answer(approval, "yes")).content


@pytest.mark.parametrize("agent", [*CLAUDES, "gemini"])
async def test_a_plan_is_carried_out_in_the_chosen_mode(lab, agent):
    mode = "autoEdit" if agent == "gemini" else "acceptEdits"
    work = lab.root / f"plan-{agent}"
    work.mkdir()
    async with open_chat(lab, agent, modes=["plan", mode], working_directory=str(work)) as chat:
        await chat.say("!mode plan")
        plan = propose_plan("# Plan")
        write = call("Write", file_path=str(work / "a.txt"), content="x")
        if agent == "gemini":
            await chat.say(call("write_file", file_path="ship.md", content="# Plan"))
            plan = call("exit_plan_mode", plan_filename="ship.md")
            write = write.replace("Write", "write_file")
        question = await chat.say(f"{plan} NEXT {write}")
        assert b"\n3. " in question.content
        assert b"\n4. " not in question.content
        reply = await chat.answer(question, "2")
        assert reply.outcome == "completed", reply.content
        assert (work / "a.txt").read_text() == "x"
        assert b"edit" in (await chat.say("!mode")).content.splitlines()[0].lower()


@pytest.mark.parametrize("agent", [*CLAUDES, "opencode"])
async def test_an_allowed_command_may_have_another_description(lab, agent):
    def run(command, text):
        return call("bash" if agent == "opencode" else "Bash", command=command, description=text)

    steps = [run("./test.sh", "Test"), run("./test.sh", "Test again"), run("./ship.sh", "Test")]
    async with open_chat(lab, agent) as chat:
        first = await chat.say(" NEXT ".join(steps))
        second = await chat.answer(first, "yes every time")
        assert b"./ship.sh" in second.content, f"{first.content}\n{second.content}"


async def test_codex_gives_its_reason_and_says_that_it_leaves_its_sandbox(lab):
    async with open_chat(lab, "codex") as chat:
        given = {"sandbox_permissions": "require_escalated", "justification": "It needs *PyPI*."}
        question = await chat.say(call("exec_command", cmd="""echo "it's" $HOME""", **given))
        assert b"Run this? It runs outside Codex's sandbox." in question.content
        assert b"Reason: It needs \\*PyPI\\*.\n\nReply **yes**, **no**, or " in question.content
        await chat.answer(question, "no")
        question = await chat.say("RUN{{rm -rf build}}")
        assert b"It may run outside" in question.content
        assert b"Reason" not in question.content


@pytest.mark.parametrize("agent", ["claude", "codex"])
async def test_a_history_that_is_refused_twice_names_a_new_conversation(lab, agent):
    async with open_chat(lab, agent) as chat:
        refused = "HTTP400 ERROR{{No tool output found for function call call_1.}}"
        assert b"(the operator can see the cause)" in (await chat.say(refused)).content
        assert b"to start a new conversation" in (await chat.say(refused)).content


async def test_codex_finishes_while_its_question_is_open_in_a_room(lab):
    chain = LateChain(runner_for(lab, "codex"))
    share_channels(chain.deployment, lab)
    async with chain, NioPerson(chain.person.url, "ann") as person:
        room = Room(person, await person.room(ghost_of(AGENT)))
        ask = call("request_user_input_async", questions=[WHERE])
        await room.ask(ask + " THEN{{Built.}} HOLD{{asked}}")
        question = await room.sees("The agent has a question")
        lab.release("asked")
        await room.final("Built.")
        await room.answer(question, "SAY{{Shipped.}}")
        assert (await room.final("Shipped."))["body"] == "Shipped."
        assert not room.posts("withdrew")
