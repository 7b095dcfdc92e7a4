"""Both versions of opencode ask under its preset, and obey each kind of denial."""

import contextlib
import json

import pytest

from corral.local.servers.wait import until_true
from corral.runner.vendors.opencode_models import CONFIG
from tests.agents.test_turns import OPENCODE, call, runner_for, share_channels
from tests.agents.test_workspaces import read_file, write_file
from tests.contract.agents import AgentChannel, house_with
from tests.harness.agents.lab import MODEL_URL, OPENCODES, AgentLab, write
from tests.harness.chain.stack import PATIENCE_S


@pytest.fixture
def lab():
    with AgentLab() as started:
        yield started


@contextlib.asynccontextmanager
async def open_chat(lab, agent, config=OPENCODE, **settings):
    runner = runner_for(lab, agent) | {"working_directory": str(lab.work), **settings}
    runner["environment"][CONFIG] = json.dumps(config)
    async with house_with(runner) as house:
        share_channels(house.deployment, lab)
        await house.start()
        yield AgentChannel(house)


def list_made(lab):
    return {path.name for path in lab.work.glob("made*")}


@pytest.mark.parametrize("agent", OPENCODES)
async def test_it_asks_although_its_settings_allow_everything(lab, agent):
    write(lab.work / "opencode.json", {"permission": {"bash": "allow", "*": "allow"}})
    config = OPENCODE | {"permission": {"edit": "allow", "external_directory": "ask"}}
    steps = ["RUN{{touch made}}", write_file(agent, lab.work / "made", "x")]
    steps.append(call("webfetch", url=MODEL_URL, format="text"))
    async with open_chat(lab, agent, config) as chat:
        for step in steps:
            question = await chat.say(step)
            assert question.outcome == "input_required", question.content
            assert b"Permission was denied" in (await chat.answer(question, "no")).content
        assert not list_made(lab)
        await chat.answer(await chat.say(steps[0]), "yes")
        assert list_made(lab) == {"made"}


@pytest.mark.parametrize("agent", OPENCODES)
async def test_with_deny_nothing_runs_and_no_other_folder_is_read(lab, agent):
    write(lab.root / "private/notes", "the secret")
    async with open_chat(lab, agent, permissions="deny") as chat:
        await chat.say("RUN{{touch made}}")
        await chat.say(write_file(agent, lab.work / "made", "x"))
        await chat.say(read_file(agent, lab.root / "private/notes"))
        for tool in ("task", "subagent", "session_move", "worktree_create"):
            assert f"no tool {tool}" in (await chat.say(call(tool))).content.decode()
    assert not list_made(lab)
    assert not lab.tool_results("the secret")


@pytest.mark.parametrize("agent", OPENCODES)
async def test_with_allow_its_own_denials_and_its_plan_mode_hold(lab, agent):
    write(lab.work / "opencode.json", {"permission": {"bash": {"mkdir *": "deny"}}})
    async with open_chat(lab, agent, permissions="allow", modes=["plan"]) as chat:
        await chat.say("RUN{{mkdir made-folder}}")
        await chat.say("RUN{{touch made}}")
        await chat.say("!mode plan")
        await chat.say(write_file(agent, lab.work / "made-in-plan", "x"))
    assert list_made(lab) == {"made"}


async def test_version_2_answers_after_a_background_command_has_started_a_turn(lab):
    command = "until rm gate; do sleep 0.1; done; echo 'RUN{''{touch made}''}'"
    server = call("shell", command="until rm end; do sleep 0.1; done; touch ended", background=True)
    async with open_chat(lab, "opencode-2", permissions="allow") as chat:
        await chat.say(server)
        await chat.say(call("shell", command=command, background=True))
        (lab.work / "gate").touch()
        await until_true(lambda: lab.prompts("RUN{{touch made}}"), PATIENCE_S, "its own turn")
        assert (await chat.say("SAY{{next}}")).content == b"next"
        (lab.work / "end").touch()
        await until_true((lab.work / "ended").exists, PATIENCE_S, "the other command")
    assert not list_made(lab)


async def test_version_2_takes_its_own_form_of_settings_and_reports_a_failed_compaction(lab):
    provider = {
        "package": "aisdk:@ai-sdk/openai-compatible",
        "settings": {"baseURL": f"{MODEL_URL}/v1", "apiKey": "dummy-key"},
        "models": {"model": {}},
    }
    config = {
        "providers": {"own": provider},
        "model": {"providerID": "own", "model": "model"},
        "permissions": [{"action": "*", "resource": "*", "effect": "allow"}],
    }
    async with open_chat(lab, "opencode-2", config) as chat:
        question = await chat.say("RUN{{touch made}}")
        assert question.outcome == "input_required", question.content
        await chat.answer(question, "no")
        assert b"could not compact" in (await chat.say("/compact")).content  # no valid summary
