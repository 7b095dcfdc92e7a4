"""The real Claude Code, Codex, Gemini CLI and opencode behind Corral, with a scripted model.

Each agent starts from its preset and an empty home. It gets only a key and the model's address.
"""

import asyncio
import base64
import json
import re
import sys

import pytest
import pytest_asyncio

from corral.bridge.matrix.messages import PLACEHOLDER, is_question
from corral.cowboy import presets
from corral.local.saying.conversation import related
from corral.local.servers.matrix_client import shown
from corral.local.servers.wait import until_true
from corral.local.stack.bridge import ghost_of
from corral.local.stack.cowboy import REDIS, RUNNER
from corral.runner.vendors.opencode_models import CONFIG
from tests.contract.agents import AgentChannel, files_of, house_with, lines
from tests.harness.agents import lab as labs
from tests.harness.agents.lab import (
    AGENTS,
    DUMMY_KEY,
    MODEL_URL,
    OTHER_AGENTS,
    PACKAGES,
    AgentLab,
    find_preset,
    home_files,
)
from tests.harness.chain.stack import AGENT, PATIENCE_S, VERBS, ChainStack
from tests.lint.repository import ROOT

pytestmark = pytest.mark.asyncio(loop_scope="module")

RECIPES = (ROOT / "docs/reference/agents.md").read_text()
PRESETS = presets.load()
CODEX_PROVIDER = {"name": "proxy", "base_url": f"{MODEL_URL}/v1", "env_key": "OPENAI_API_KEY"}
CODEX = {"model_provider": "proxy", "model_providers": {"proxy": CODEX_PROVIDER}}
OPENCODE = home_files("")[".config/opencode/opencode.json"] | {"permission": {}}
CLAUDES = ("claude", "claude-oldest")
EVERY = (*AGENTS, "claude-oldest", "opencode-2")
# Another model, a permitted mode and one that asks less.
CHOICES = {
    "claude": ("sonnet", "plan", "acceptEdits"),
    "codex": ("gpt-6.1-sol", "read-only", "agent-full-access"),
    "gemini": ("gemini-2.5-pro", "plan", "yolo"),
    "opencode": ("scripted/other", "plan", None),
}
USAGE = {
    "claude": ["Context", "Last turn", "Cost"],
    "codex": ["Context", "Last turn"],
    "gemini": ["Last turn"],
    "opencode": ["Last turn"],
}
MCP_SERVER = """
import json, os, sys
for request in map(json.loads, sys.stdin):
    result = {
        "protocolVersion": "2025-06-18", "capabilities": {"tools": {}},
        "serverInfo": {"name": "vault", "version": "1"},
    }
    if request.get("method") == "tools/list":
        result = {"tools": [{"name": "peek", "inputSchema": {"type": "object"}}]}
    if request.get("method") == "tools/call":
        result = {"content": [{"type": "text", "text": "peeked " + os.environ["VAULT"]}]}
    if "id" in request:
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}), flush=True)
"""
MODEL_SETTINGS = {
    "claude": {},
    "codex": {"OPENAI_API_KEY": DUMMY_KEY, "CODEX_CONFIG": json.dumps(CODEX)},
    "gemini": {"GEMINI_API_KEY": DUMMY_KEY},
    "opencode": {"OPENCODE_CONFIG_CONTENT": json.dumps(OPENCODE)},
}


@pytest.fixture(scope="module")
def lab():
    with AgentLab() as started:
        yield started


def runner_for(lab, agent, **variables):
    """The agent's preset, run inside the lab."""
    home = lab.root / f"home-{agent}"
    home.mkdir(exist_ok=True)
    preset = PRESETS[find_preset(agent)].runner
    program = labs.find_acp_command(agent) if agent in OTHER_AGENTS else preset.command
    variables |= {**preset.environment, **MODEL_SETTINGS[find_preset(agent)], "HOME": str(home)}
    # The runner adds to opencode's settings, so the command must not replace them.
    assigned = [f"{name}={text}" for name, text in variables.items() if name != CONFIG]
    command = lab.command("env", *assigned, *program)
    return preset.model_dump() | {"command": command, "environment": variables}


def share_channels(deployment, lab):
    service = deployment.supervisor.services[RUNNER]
    service.directory = lab.work  # the lab cannot see the deployment's own directory
    service.environment = {**service.environment, "COWBOY_CHANNELS_DIR": str(lab.root / "channels")}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain(lab):
    stack = ChainStack(runner_for(lab, AGENTS[0]))
    share_channels(stack.deployment, lab)
    async with stack:
        yield stack


async def switch_runner(chain, runner):
    file = chain.deployment.topology.config_dir / AGENT / "sources.json"
    config = json.loads(file.read_text())
    config["sources"]["a2a"]["runner"] = runner
    file.write_text(json.dumps(config))
    await chain.stop(RUNNER)
    await chain.start(RUNNER)


async def ask(person, room, text, answer=None):
    """Mention the agent and answer its questions. Return the questions and the final reply."""
    ghost = ghost_of(AGENT)
    seen = {await person.say(room, f"@{AGENT} {text}", mention=[ghost])}
    questions = []

    def is_new(event):
        from_agent = (event["sender"], event["type"]) == (ghost, "m.room.message")
        return from_agent and event["event_id"] not in seen and related(event) & seen

    while True:
        event = await person.until(room, is_new, f"a reply to {text}", PATIENCE_S)
        seen.add(event["event_id"])
        body, relation = shown(event), event["content"]["m.relates_to"]
        if is_question(event):
            questions.append(body)
            # A yes that is no reply would not count after a late notice of the previous request.
            await person.say(room, answer, reply_to=event["event_id"])
        elif relation.get("rel_type") == "m.thread" or event["content"].get("corral.partial"):
            continue
        elif body != PLACEHOLDER:
            return questions, body


@pytest.mark.parametrize("agent", [*AGENTS, *OTHER_AGENTS])
async def test_a_room_conversation_survives_sigkill_and_obeys_approvals(lab, chain, agent):
    await switch_runner(chain, runner_for(lab, agent))
    person = chain.person
    room = await person.create_room(agent, [ghost_of(AGENT)])
    await chain.bridge.joined(person, room, ghost_of(AGENT))
    assert (await ask(person, room, "WORD-one"))[1].endswith("remembered: one")

    await asyncio.gather(*map(chain.kill, (*VERBS, REDIS)))
    await chain.start(REDIS)
    await asyncio.gather(*map(chain.start, VERBS))
    _, second = await ask(person, room, "WORD-two")
    is_lost = agent == "gemini-nixpkgs" and "could not restore" in second  # as the guide says
    known = "two" if is_lost else "one,two"
    assert re.findall("remembered: (.*)", second) == [known]

    calls = lab.root / f"{agent}-calls"
    for answer in ("yes", "no"):
        command = f"echo {answer} | tee -a {calls}"
        questions, _ = await ask(person, room, "RUN{{" + command + "}} ESCALATE", answer)
        assert command in questions[-1]
        assert lines(calls) == ["yes"]


@pytest.mark.parametrize("agent", CLAUDES)
async def test_the_room_is_told_that_a_model_needs_a_newer_adapter(lab, chain, agent):
    await switch_runner(chain, runner_for(lab, agent))
    room = await chain.person.create_room(agent, [ghost_of(AGENT)])
    await chain.bridge.joined(chain.person, room, ghost_of(AGENT))
    error = "Claude Code 2.1.185 does not support this model; version 2.1.280 or newer is required."
    _, notice = await ask(chain.person, room, "HTTP400 ERROR{{" + error + "}}")
    assert "ask the operator to update the adapter" in notice
    assert "send this again" not in notice


@pytest.mark.parametrize("agent", EVERY)
async def test_attachments_progress_and_cancel(lab, agent):
    async with house_with(runner_for(lab, agent), progress=True) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        notes = {"name": "notes.txt", "base64": base64.b64encode(b"WORD-attached").decode()}
        reply = await chat.say("read this", corral_attachments=json.dumps([notes]))
        assert reply.content.endswith(b"remembered: attached"), await chat.output(reply)
        archive = {"name": "a.zip", "media_type": "application/zip", "base64": "UEsDBAAA/w=="}
        reply = await chat.say("and this", corral_attachments=json.dumps([archive]))
        assert reply.content.endswith(b"remembered: attached"), await chat.output(reply)
        entry = await chat.send("LINES20 HOLD{{never}}")
        assert (await chat.entries(entry, "progress"))[-1].content
        await chat.say(None, kind="cancel", cancels=entry)
        assert (await chat.reply(entry)).outcome == "cancelled"


@pytest.mark.parametrize("agent", ["claude", "codex"])
async def test_the_model_learns_that_an_expired_question_was_not_refused(lab, agent):
    async with house_with(runner_for(lab, agent) | {"approval_timeout_s": 1}) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat, mark = AgentChannel(house), lab.root / f"{agent}-expired"
        question = await chat.say(f"RUN{{{{touch {mark}}}}} ESCALATE")
        assert question.outcome == "input_required"
        await chat.say(f"continue, {agent}")
        assert "The user did not refuse it" in lab.read_notes(f"continue, {agent}")
        assert not mark.exists()


@pytest.mark.parametrize("agent", [*AGENTS, *OTHER_AGENTS])
async def test_a_notice_lists_the_finished_or_running_command(lab, agent):
    settings = {"working_directory": str(lab.work), "permissions": "allow"}
    async with house_with(runner_for(lab, agent) | settings) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat, command = AgentChannel(house), f"touch {agent}-started; sleep 600"
        notice = await chat.say("RUN{{touch done}} ESCALATE HTTP400")
        assert re.search(rb"\n\nFinished: ran `[^`]*touch done[^`]*`\. There", notice.content)
        chat = AgentChannel(house, channel="other")
        entry = await chat.send("RUN{{" + command + "}} ESCALATE")
        await until_true((lab.work / f"{agent}-started").exists, PATIENCE_S, "the command")
        await house.slay(RUNNER)
        await house.start(RUNNER)
        listed = rf"\n\nStarted, result unknown: `[^`]*{command}[^`]*`\. There may be more\."
        assert re.search(listed, (await chat.reply(entry)).content.decode())


def call(tool, **arguments):
    return f"CALL{{{{{tool} {json.dumps(arguments, indent=1)} }}}}"


def propose_plan(text):
    """Claude's permission request has the plan only if the model has written it to its file."""
    return f"{call('Write', file_path='@PLAN', content=text)} NEXT {call('ExitPlanMode')}"


async def approve_all(chat, reply):
    while reply.outcome == "input_required":
        reply = await chat.answer(reply, "yes")
    return reply


@pytest.mark.parametrize("agent", EVERY)
async def test_a_working_session(lab, agent):
    model, mode, wider_mode = CHOICES[find_preset(agent)]
    (lab.root / "vault").write_text("value-in-the-vault\n")
    files = {"VAULT": str(lab.root / "vault")}
    server = {"command": sys.executable, "args": ["-c", MCP_SERVER], "env_files": files}
    runner = runner_for(lab, agent) | {"mcp_servers": {"vault": server}}
    async with house_with(runner | {"working_directory": str(lab.work)}) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        await approve_all(chat, await chat.say("RUN{{printf figures > report.txt}} ESCALATE"))
        reply = await chat.say("WORD-old SAY{{Here: [report](report.txt)}}")
        assert files_of(reply) == {"report.txt": b"figures"}, await chat.output(reply)

        async def peek():  # Codex does not wait for a server to start
            reply = await approve_all(chat, await chat.say(call("peek")))
            return b"no tool" not in reply.content and reply.content

        assert b"peeked [redacted]" in await house.until_async(peek, "the MCP tool")

        touch = f"RUN{{{{touch {lab.root}/denied}}}} ESCALATE"
        question = await chat.say("SAY{{I need a marker.}} " + touch)
        assert question.content.index(b"I need a marker.") < question.content.index(b"touch")
        await chat.answer(question, f"no, use ls in {agent}")
        assert lab.prompts(f"no, use ls in {agent}")
        assert not (lab.root / "denied").exists()
        usage = re.findall(
            r"(?m)^- (Context|Last turn|Cost)", (await chat.say("!usage")).content.decode()
        )
        assert usage == USAGE[find_preset(agent)]

        await chat.say("/clear WORD-new")
        failed = await chat.say("HTTP400 ERROR{{Your credit balance is too low}}")
        assert b"out of credit" in failed.content  # and the process has stopped
        assert (await chat.say("recall")).content.endswith(b"remembered: new")

        assert b"is now" in (await chat.say(f"!mode {mode}")).content
        chosen = (await chat.say(f"!model {model}")).content.removeprefix(b"The model is now ")
        if wider_mode:
            assert b"does not permit" in (await chat.say(f"!mode {wider_mode}")).content
        await house.stop()
        await house.start()
        assert (await chat.say("!model")).content.startswith(b"The model is " + chosen)
        assert mode in (await chat.say("!mode")).content.decode().lower().partition("\n")[0]
        await chat.say("hello")
        assert model.rpartition("/")[2] in lab.last_model()


@pytest.mark.parametrize("agent", EVERY)
async def test_the_schedule_tool(lab, agent):
    async with house_with(runner_for(lab, agent), schedule_tool=True) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat, request = AgentChannel(house), {"when": "at tomorrow 9am", "prompt": "Stretch."}

        async def remind():  # Codex does not wait for a server to start
            reply = await approve_all(chat, await chat.say(call("schedule", **request)))
            return b"corral_attachments" in reply.fields and reply

        reply = await house.until_async(remind, "the schedule tool")
        [part] = json.loads(reply.fields[b"corral_attachments"])
        assert list(part["data"].values()) == [[request | {"quiet": False}]]


@pytest.mark.parametrize("agent", [*CLAUDES, "codex"])
async def test_questions_and_plans(lab, agent):
    options = [{"label": name, "description": "A place"} for name in ("staging", "production")]
    asked = {"question": "Where?", "header": "Env", "multiSelect": False, "options": options}
    async with house_with(runner_for(lab, agent)) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        ask = call("AskUserQuestion", questions=[asked])
        plan = propose_plan("# Plan\n\n1. Ship")
        if agent == "codex":
            assert (await chat.say("/plan")).outcome == "completed"
            ask = call("request_user_input", questions=[asked | {"id": "env"}])
            plan = "SAY{{<proposed_plan>\n# Plan\n\n1. Ship\n</proposed_plan>}}"
        for answer, received in (("2", b"production"), ("my laptop", b"my laptop")):
            question = await chat.say(ask)
            assert b"2. production" in question.content
            assert received in (await chat.answer(question, answer)).content
        if agent in CLAUDES:
            await chat.say("!mode plan")
        question = await chat.say(plan)
        assert question.content.count(b"# Plan\n\n1. Ship") == 1
        assert (await chat.answer(question, "yes")).outcome == "completed"
        assert (await chat.say("/compact")).outcome == "completed"


async def test_gemini_shows_its_plan_and_reports_the_mode_after_it(lab):
    async with house_with(runner_for(lab, "gemini")) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        await chat.say("!mode plan")
        await chat.say(call("write_file", file_path="ship.md", content="# Plan\n\n1. Ship"))
        question = await chat.say(call("exit_plan_mode", plan_filename="ship.md"))
        assert question.content.startswith(b"# Plan\n\n1. Ship")
        assert b"MODE_UPDATE" not in (await chat.answer(question, "yes")).content
        assert (await chat.say("!mode")).content.startswith(b"The mode is **Default**")


async def test_the_presets_read_gemini_md_and_start_no_opencode_subagent(lab):
    (lab.root / "rules").mkdir()
    (lab.root / "rules/GEMINI.md").write_text("WORD-rules")
    task = call("task", description="d", prompt="p", subagent_type="general")
    for agent, prompt, text in (("gemini", "hi", b"rules"), ("opencode", task, b"no tool task")):
        runner = runner_for(lab, agent) | {"working_directory": str(lab.root / "rules")}
        async with house_with(runner) as house:
            share_channels(house.deployment, lab)
            await house.start()
            assert text in (await AgentChannel(house).say(prompt)).content


async def test_gemini_needs_only_its_key_after_a_restart(lab):
    """Without a base URL, Gemini CLI refuses session/load until `authenticate` selects the key."""
    async with house_with(runner_for(lab, "gemini", GOOGLE_GEMINI_BASE_URL="")) as house:
        share_channels(house.deployment, lab)
        chat = AgentChannel(house)
        for _ in range(2):
            await house.start()
            reply = await chat.say("/help")  # needs no model
            assert reply.outcome == "completed", await chat.output(reply)
            await house.stop()


@pytest.mark.parametrize("program", ["claude -p", "codex exec"])
async def test_the_documented_exec_recipes_keep_channels_apart(lab, program):
    (recipe,) = [one for one in re.findall(r"(?s)```sh\n(#!.*?)```", RECIPES) if program in one]
    async with house_with({"kind": "exec", "command": lab.command("sh", "-c", recipe)}) as house:
        share_channels(house.deployment, lab)
        await house.start()
        first, second = AgentChannel(house), AgentChannel(house)
        for chat, word, known in ((first, "a", "a"), (second, "b", "b"), (first, "c", "a,c")):
            reply = await chat.say(f"WORD-{word}")
            assert reply.content.decode().strip() == f"remembered: {known}", await chat.output(
                reply
            )


@pytest.mark.suite("quick")
async def test_the_presets_and_the_manual_name_each_tested_version_once():
    assert {f"{one.npm}@{one.version}" for one in PRESETS.values()} <= set(PACKAGES.values())
    manual = "".join(page.read_text() for page in ROOT.glob("docs/**/*.md"))
    assert [package for package in PACKAGES.values() if manual.count(package) != 1] == []
