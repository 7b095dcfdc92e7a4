"""After `!new`, a conversation keeps the clones that hold work. The operator can list them."""

import asyncio
import json
import os
from pathlib import Path

import pytest

from corral.runner.projects import checkouts
from corral.runner.protocol.messages import AGENT_BUSY, Clones, Finished, Go, ListClones
from corral.runner.protocol.names import session_id
from corral.runner.protocol.plan import session_uuid
from tests.unit.runner.runner_host import AGENT
from tests.unit.runner.turns.test_clones import COMMIT, WORK, run_script, share
from tests.unit.runner.turns.test_clones import source as source  # noqa: PLC0414  a fixture

pytestmark = [pytest.mark.suite("full"), pytest.mark.usefixtures("source")]
KEPT = "keeps the previous one's clone"
BRANCH = "sh git branch --show-current"


def conversation(channel, lineage="", place="room"):
    chat = json.dumps({"place": place, "lineage": lineage}).encode()
    return {"session": session_id(AGENT, "a2a", channel.encode()), "chat": chat}


FIRST = conversation("first")
SECOND = conversation("second", "first")
THIRD = conversation("third", "first")


async def read(runner, text, who):
    """Return the agent's reply without the runner's notes."""
    paragraphs = (await runner.say(text, **who)).split("\n\n")
    return [one for one in paragraphs if not one.startswith("(")][-1]


async def list_clones(runner):
    runner.table.handle(ListClones())
    return (await runner.wait_for(Clones)).clones


def make_old_clone(runner, source, script):
    """Leave what release 0.4 leaves of the first conversation."""
    ident = session_uuid(FIRST["session"])
    clone = runner.channels / f"checkouts-scout/a2a/shop-{ident}"
    branch = f"git checkout -qb corral/{ident[:8]}"
    run_script(
        f"git clone -q {source} {clone} && cd {clone} && {branch} && {script}", runner.folder
    )
    (runner.channels / f"{ident}.project").write_text('{"name": "shop"}')
    return clone


@pytest.mark.suite("quick")
async def test_only_the_successor_gets_the_work_after_the_old_agent_has_stopped(runner, source):
    clone = make_old_clone(runner, source, COMMIT)
    running = await runner.prepare("at-exit touch saved", **FIRST)
    assert (await runner.prepare("hello", **SECOND)).reason == AGENT_BUSY
    runner.table.handle(Go(running.turn, 1))
    await runner.wait_for(Finished)
    refused = await runner.run("show cwd", **conversation("guest"))
    assert "corral clones" in refused.detail[:200]
    reply = await runner.say("show cwd", **SECOND)
    assert f"{KEPT} of shop, which has 1 uncommitted change, 1 unpushed commit." in reply
    assert reply.endswith(str(clone))


async def test_the_chat_and_the_agent_are_told_once(runner):
    await runner.say(f"sh {COMMIT}", **FIRST)
    reply = await runner.say("!project shop show prompt", **SECOND)
    assert reply.count(KEPT) == reply.count("Do not discard") == 1
    assert "unpushed" not in await runner.say("show prompt", **SECOND)
    assert "unpushed" not in await runner.say("/clear show prompt", **SECOND)


@pytest.mark.parametrize("between", ["hello", "!project", "!usage", "!project shop"])
async def test_the_work_outlasts_two_conversations(runner, between):
    branch = await read(runner, f"{BRANCH}; {COMMIT}", FIRST)
    await runner.say(between, **SECOND)
    reply = await runner.say(BRANCH, **THIRD)
    assert KEPT in reply
    assert reply.endswith(branch)


async def test_each_project_is_handed_over_when_it_is_entered(runner, source):
    await runner.start(projects={name: {"path": str(source)} for name in ("shop", "shop-two")})
    await runner.say("!project shop sh echo one >file", **FIRST)
    await runner.say("!project shop-two sh echo two >file", **SECOND)
    assert await read(runner, "sh cat file", THIRD) == "two"
    assert await read(runner, "!project shop sh cat file", THIRD) == "one"
    assert {clone.project for clone in await list_clones(runner)} == {"shop", "shop-two"}


async def test_the_project_and_its_clone_outlast_a_room_upgrade(runner, source):
    await runner.start(projects={"shop": {"path": str(source)}})
    await runner.say("!project shop sh echo one >file", **FIRST)
    await runner.say("hello", **SECOND)
    assert await read(runner, "sh cat file", conversation("third", "second", "new room")) == "one"


async def test_without_work_the_successor_starts_from_the_current_source(runner, source):
    await runner.start(projects={"shop": {"path": str(source)}}, default_project="shop")
    old = await read(runner, f"{BRANCH}; echo data >>.git/info/exclude; touch data", FIRST)
    run_script(f"echo newer >file && {COMMIT} -a", source)
    reply = await runner.say("sh cat file", **SECOND)
    assert KEPT not in reply
    assert reply.endswith("newer")
    new = await read(runner, BRANCH, SECOND)
    assert new != old
    assert new in await runner.say("!project", **SECOND)
    paths = {clone.branch: clone.path for clone in await list_clones(runner)}
    assert Path(paths[old], "data").exists()


async def test_the_successor_waits_for_a_running_turn(runner):
    running = await runner.prepare("sh echo one >file", **FIRST)
    assert (await runner.prepare("hello", **SECOND)).reason == AGENT_BUSY
    runner.table.handle(Go(running.turn, 1))
    assert (await runner.wait_for(Finished)).result.outcome == "completed"
    assert await read(runner, "sh cat file", SECOND) == "one"


async def test_an_open_question_ends_unapproved(runner):
    question = await runner.run("sh touch new\nask edit file", **FIRST)
    assert [clone.in_use for clone in await list_clones(runner)] == [True]
    assert KEPT in await runner.say("hello", **SECOND)
    assert "taken over its clone" in (await runner.answer(question, "yes", **FIRST)).detail
    assert runner.decisions == ["cancelled"]


@pytest.mark.parametrize(
    ("kind", "work"),
    [
        ("changed", "1 uncommitted change"),
        ("untracked", "1 uncommitted change"),
        ("other-branch", "1 unpushed commit"),
        ("stash", "a stash"),
        ("worktree", "linked worktrees"),
        ("submodule", "submodules that git could not inspect"),
        ("damaged", checkouts.UNKNOWN_WORK),
    ],
)
async def test_each_kind_of_work_is_listed_and_handed_over(runner, source, kind, work):
    clone = make_old_clone(runner, source, WORK[kind])
    (listed,) = await list_clones(runner)
    assert (listed.path, listed.work, listed.in_use) == (str(clone), work, False)
    assert work in await runner.say("hello", **SECOND)


async def test_a_clone_in_which_git_hangs_is_listed(runner, source, clock):
    os.mkfifo(make_old_clone(runner, source, "rm .git/index") / ".git/index")
    listing = asyncio.create_task(list_clones(runner))
    assert await clock.pass_timer(checkouts) == 20
    assert [clone.work for clone in await listing] == [checkouts.UNKNOWN_WORK]


async def test_a_successor_neither_enters_nor_clones_a_project_that_became_shared(runner, source):
    clone = await read(runner, "sh touch work; pwd", FIRST)
    await share(runner, source)
    assert await read(runner, "sh rm work; pwd", SECOND) == clone
    for _ in range(2):
        assert "the project has changed" in (await runner.run("hello", **THIRD)).detail
    await runner.say("!project shop", **THIRD)
    assert await read(runner, "show cwd", THIRD) == str(source)
