"""What the real coding agents share between conversations, ask about, and cost."""

import asyncio
import contextlib
import os
import signal
from pathlib import Path

import pytest
import pytest_asyncio

from corral.local.stack.cowboy import RUNNER
from tests.agents.test_turns import (
    CLAUDES,
    EVERY,
    approve_all,
    call,
    propose_plan,
    runner_for,
    share_channels,
)
from tests.contract.agents import AgentChannel, create_repository, files_of, git, house_with
from tests.harness.agents.lab import AGENTS, OPENCODES, AgentLab, find_preset, write

pytestmark = pytest.mark.asyncio(loop_scope="module")
CALL_COST_MICROS = {"claude": 24, "claude-oldest": 30}  # of one request to the scripted model
PATCH = """RUN{{apply_patch <<'END'
*** Begin Patch
*** Add File: added.txt
%s*** Update File: a.txt
*** Move to: moved.txt
@@
-old
+new
*** Add File: b.txt
+other
*** Delete File: c.txt
*** End Patch
END}}"""


@pytest.fixture(scope="module")
def lab():
    with AgentLab() as started:
        yield started


@pytest_asyncio.fixture(loop_scope="module")
async def start(lab, tmp_path_factory):
    """Start an agent from its preset, in a new directory that all its conversations share."""
    houses = []

    async def start_agent(agent, source=None, variables=None, **settings):
        work = lab.root / tmp_path_factory.mktemp("work").name
        work.mkdir()
        runner = runner_for(lab, agent, **variables or {}) | {"working_directory": str(work)}
        house = await house_with(runner | settings, **source or {}).__aenter__()
        houses.append(house)
        share_channels(house.deployment, lab)
        await house.start()
        return house, work

    yield start_agent
    for house in houses:
        await house.__aexit__(None, None, None)


def name_file(agent, path):
    return {"path" if agent == "opencode-2" else "filePath": str(path)}


def read_file(agent, path):
    return {
        "claude": call("Read", file_path=str(path)),
        "codex": f"RUN{{{{cat {path}}}}}",
        "gemini": call("read_file", file_path=str(path)),
        "opencode": call("read", **name_file(agent, path)),
    }[find_preset(agent)]


def write_file(agent, path, text):
    return {
        "claude": call("Write", file_path=str(path), content=text),
        "codex": f"RUN{{{{printf %s '{text}' > {path}}}}} ESCALATE",
        "gemini": call("write_file", file_path=str(path), content=text),
        "opencode": call("write", **name_file(agent, path), content=text),
    }[find_preset(agent)]


def edit_file(agent, path, old, new):
    return {
        "claude": call("Edit", file_path=str(path), old_string=old, new_string=new),
        "gemini": call(
            "replace", file_path=str(path), old_string=old, new_string=new, instruction="Edit"
        ),
        "opencode": call("edit", **name_file(agent, path), oldString=old, newString=new),
    }[find_preset(agent)]


def kill_claude(lab):
    """Kill Claude's own program, which then cannot save its total."""
    for pid in lab.processes():
        with contextlib.suppress(OSError):
            if b"--input-format" in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGKILL)


def cost_of(reply):
    return int(reply.fields.get(b"corral_cost_micros", 0))


@pytest.mark.parametrize("agent", CLAUDES)
async def test_claude_loads_no_notes_unless_the_operator_asks(lab, start, agent):
    # Only the runner sets the switch.
    command = [word for word in runner_for(lab, agent)["command"] if "AUTO_MEMORY" not in word]
    for settings, known in (({}, b"nothing"), ({"shared_memory": True}, b"resign")):
        house, work = await start(agent, command=command, **settings)
        project = str(work).replace("/", "-").replace("_", "-")
        write(lab.root / f"home-{agent}/.claude/projects/{project}/memory/MEMORY.md", "WORD-resign")
        assert (await AgentChannel(house).say("hello")).content.endswith(b"remembered: " + known)


@pytest.mark.parametrize("shared", [False, True])
async def test_gemini_saves_no_notes_unless_the_operator_asks(lab, start, shared):
    house, work = await start("gemini", **{"shared_memory": True} if shared else {})
    chat, home = AgentChannel(house), lab.root / "home-gemini/.gemini"
    notes = {"global": home / "GEMINI.md", "project": home / f"tmp/{work.name}/memory/MEMORY.md"}
    for word, path in notes.items():
        reply = await approve_all(chat, await chat.say(write_file("gemini", path, f"WORD-{word}")))
        assert (b"may not save notes" in reply.content) is not shared
    known = (await AgentChannel(house).say("hello")).content
    notes["global"].unlink(missing_ok=True)
    assert known.endswith(b"global,project" if shared else b"nothing")


@pytest.mark.parametrize("agent", ["codex", "opencode"])
async def test_codex_and_opencode_have_no_memory(start, agent):
    house, _ = await start(agent)
    offered = (await AgentChannel(house).say("remember WORD-resign " + call("nonesuch"))).content
    assert b"no tool nonesuch" in offered
    assert b"memor" not in offered.partition(b"among")[2]
    await house.stop()
    await house.start()
    assert (await AgentChannel(house).say("hello")).content.endswith(b"remembered: nothing")


async def test_a_file_that_claude_may_not_read_is_not_sent(start):
    house, work = await start("claude")
    write(work / ".claude/settings.json", {"permissions": {"deny": ["Read(./secrets/**)"]}})
    write(work / "secrets/prod.yaml", "password")
    chat = AgentChannel(house)
    assert b"denied" in (await chat.say(read_file("claude", work / "secrets/prod.yaml"))).content
    reply = await chat.say("SAY{{I may not read [prod.yaml](secrets/prod.yaml)}}")
    assert files_of(reply) == {}
    assert b"prod.yaml was not sent" in reply.content


@pytest.mark.parametrize("agent", EVERY)
async def test_files_that_were_read_or_written_are_sent_unchanged_or_not_at_all(start, agent):
    variables = {"DATABASE": "postgres://postgres:postgres@db/shop", "API_KEY": "value-of-the-key"}
    house, work = await start(agent, variables=variables)
    files = {"compose.yaml": "image: postgres:16", "key.txt": "value-of-the-key", "unread": "x"}
    for name, text in files.items():
        write(work / name, text)
    chat = AgentChannel(house)
    for name in ("compose.yaml", "key.txt"):
        await chat.say(read_file(agent, work / name))
    question = await chat.say(write_file(agent, work / "postgres.md", "new"))
    assert b"postgres.md" in question.content
    await approve_all(chat, question)
    reply = await chat.say("SAY{{[a](compose.yaml) [b](key.txt) [c](unread) [d](postgres.md)}}")
    assert files_of(reply) == {"compose.yaml": b"image: postgres:16", "postgres.md": b"new"}
    assert reply.content.count(b"was not sent") == 2


@pytest.mark.parametrize("agent", [*CLAUDES, "gemini", *OPENCODES])
async def test_an_edit_begins_with_its_file_and_shows_its_lines_once(start, agent):
    old, new = ("\n".join(f"{word} {n:050}" for n in range(30)) for word in ("old", "new"))
    house, work = await start(agent, allow_always=True)
    chat, path = AgentChannel(house), work / "a.txt"
    write(path, f"{old}\n")
    await chat.say(read_file(agent, path))
    question = await chat.say(edit_file(agent, path, old, new))
    assert (
        b"Make this change?\n\n- **would change** `a.txt` (+30 -30)\n\n```diff\n@@"
        in question.content
    )
    assert question.content.count(f"new {29:050}".encode()) == 1
    await chat.answer(question, "no")
    question = await chat.say(write_file(agent, path, "x\n"))
    # Claude's newest adapter also sends the old text.
    change = b"change** `a.txt` (+1 -30)" if agent == "claude" else b"overwrite** `a.txt`"
    assert b"Make this change?\n\n- **would " + change in question.content
    await chat.answer(question, "no")
    question = await chat.say("RUN{{rm a.txt}}")
    assert b"Run this?\n\n```\nrm a.txt\n" in question.content
    assert question.content.partition(b"\n```\n\n")[0].count(b"rm a.txt") == 1


async def test_a_long_patch_by_codex_begins_with_every_file(start):
    house, work = await start("codex", allow_always=True)
    for name in "abc":
        write(work / f"{name}.txt", "old\n")
    chat = AgentChannel(house)
    await chat.say("!mode read-only")
    question = await chat.say(PATCH % ("+a line that is thirty characters\n" * 150))
    assert (
        b"Make this change?\n\n"
        b"- **would delete** `c.txt` (-1)\n- **would overwrite** `b.txt` (+1)\n"
        b"- **would move** `a.txt` to `moved.txt` (+1 -1)\n"
        b"- **would create** `added.txt` (+150)\n\n```diff"
    ) in question.content
    assert b"in other rooms too" in question.content


@pytest.mark.parametrize("agent", AGENTS)
async def test_two_conversations_change_one_file_in_their_own_clones(lab, start, agent):
    source = lab.root / f"source-{agent}"
    house, _ = await start(agent, projects={"shop": create_repository(source, report="old")})

    async def change(word):
        chat = AgentChannel(house, group=True)
        prompt = f"!project shop WORD-{word} RUN{{{{echo {word} > report.md}}}} ESCALATE"
        reply = await approve_all(chat, await chat.say(prompt))
        assert reply.outcome == "completed", reply.content
        return chat

    chats = await asyncio.gather(change("first"), change("second"))
    await house.slay(RUNNER)
    await house.start(RUNNER)
    for chat, word in zip(chats, (b"first", b"second"), strict=True):
        reply = await chat.say("hello", sender="WORD-ann")
        assert reply.content.endswith(b"remembered: " + word + b",ann")
        assert files_of(await chat.say("SAY{{[it](report.md)}}")) == {"report.md": word + b"\n"}
    assert git(source, "status", "--porcelain") == ""


@pytest.mark.parametrize("agent", CLAUDES)
async def test_claude_obeys_the_sources_local_rules_in_a_clone(lab, start, agent):
    source = lab.root / f"guarded-{agent}"
    project = create_repository(source, relative="hidden", absolute="hidden", other="visible")
    rules = {"deny": ["Read(./relative.md)", f"Read(/{source}/absolute.md)"], "allow": ["Bash"]}
    write(source / ".claude/settings.local.json", {"permissions": rules})
    house, _ = await start(agent, projects={"shop": project}, default_project="shop")
    chat = AgentChannel(house)
    assert b"visible" in (await chat.say(read_file(agent, "other.md"))).content
    for name in ("relative.md", "absolute.md"):
        assert b"denied" in (await chat.say(read_file(agent, name))).content
    assert b"Run this?\n\n```\nrm other.md" in (await chat.say("RUN{{rm other.md}}")).content


async def test_simultaneous_conversations_share_a_new_opencode_database(lab, start):
    data = lab.root / "new-opencode-data"
    house, _ = await start("opencode", variables={"XDG_DATA_HOME": str(data)})
    replies = await asyncio.gather(
        *(AgentChannel(house, group=True).say("hello") for _ in range(4))
    )
    assert [reply.content for reply in replies] == [b"remembered: nothing"] * 4
    assert (data / "opencode/opencode.db").exists()


async def test_another_member_cannot_approve_a_way_out_of_plan_mode(start):
    house, _ = await start("claude")
    chat = AgentChannel(house, place="room", group=True)
    await chat.say("!mode plan")
    plan = propose_plan("# Plan\n\n1. Ship")
    reply = await chat.say(plan, sender="bob")
    assert reply.outcome == "completed"
    assert b"1. Ship\n\n(Only ann, who set this mode" in reply.content
    assert b"Only ann" in (await chat.say("!mode default", sender="bob")).content
    await chat.answer(await chat.say(plan), "yes")
    assert b"The mode is **Manual" in (await chat.say("!mode", sender="bob")).content


@pytest.mark.parametrize("agent", CLAUDES)
async def test_each_turn_is_charged_its_own_cost(lab, start, agent):
    house, work = await start(agent, {"progress": True})
    chat, earlier = AgentChannel(house), lab.count_requests()
    first = cost_of(await chat.say("the first turn also pays for a title"))
    costs = []
    for prompt in ("one", "two", read_file(agent, work / "none"), "four"):
        await house.stop(RUNNER)  # like an idle stop
        await house.start(RUNNER)
        costs.append(cost_of(await chat.say(prompt)))
    unit = CALL_COST_MICROS[agent]
    if agent == "claude-oldest":
        assert costs == [unit, unit, 2 * unit, unit]

    # The model is called, a tool runs, and the cancel comes during the model's second call.
    entry = await chat.send(read_file(agent, work / "none") + " THEN{{done}} LINES4 HOLD{{never}}")

    async def is_streaming():
        return any(one.content for one in await chat.entries(entry, "progress"))

    await house.until_async(is_streaming, "the second call")
    await chat.say(None, kind="cancel", cancels=entry)
    cancelled, following = await chat.reply(entry), await chat.say("next", sender="bob")
    assert cancelled.outcome == "cancelled"
    # The newer adapter also charges for the interrupted stream, but not for earlier turns.
    assert unit <= cost_of(cancelled) < first + sum(costs)
    costs += [first, cost_of(following)]
    if agent == "claude-oldest":
        assert cost_of(following) == unit
    # The newer adapter asks for titles in the background, so any later turn may pay for them.
    # It saves its total only if it exits in time, so a request may also go uncharged.
    assert min(costs) >= unit, costs
    assert sum(costs) <= (lab.count_requests() - earlier) * unit, costs


@pytest.mark.parametrize("agent", CLAUDES)
async def test_a_dearer_turn_after_a_kill_is_charged_in_full(lab, start, agent):
    house, work = await start(agent)
    chat = AgentChannel(house)
    unit = CALL_COST_MICROS[agent]
    assert cost_of(await chat.say("one call, and perhaps a title")) >= unit
    for is_killed in (True, False, True):
        if is_killed:
            kill_claude(lab)
        await house.stop(RUNNER)
        await house.start(RUNNER)
        earlier = lab.count_requests()
        cost = cost_of(await chat.say(read_file(agent, work / "none")))
        assert 2 * unit <= cost <= (lab.count_requests() - earlier + 1) * unit  # or a title's too


async def test_a_quiet_check_by_claude_says_only_that(start):
    house, work = await start("claude")
    write(work / "status", "fine")
    prompt = "SAY{{I'll read it.}} THEN{{NOTHING_TO_REPORT}} " + read_file(
        "claude", work / "status"
    )
    assert (await AgentChannel(house).say(prompt)).content == b"NOTHING_TO_REPORT"
