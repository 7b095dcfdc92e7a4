"""Projects of an ACP agent: choosing one, a clone per conversation, and the limit on clones."""

import asyncio
import os
import re
import shutil
from pathlib import Path

import pytest
import pytest_asyncio

from corral.local.stack.cowboy import RUNNER
from tests.contract.agents import (
    AgentChannel,
    create_repository,
    files_of,
    git,
    house_with,
    replace_runner,
    scripted,
)

pytestmark = pytest.mark.asyncio(loop_scope="module")
COMMIT = "git -c user.name=A -c user.email=a@example.org commit -qam Change"
REMOTE = "https://127.0.0.1:1/shop.git"


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    return tmp_path_factory.mktemp("projects")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def house(root):
    (root / "wiki").mkdir()
    projects = {
        "shop": create_repository(root / "shop", report="old") | {"description": "The web shop"},
        "wiki": {"path": str(root / "wiki"), "checkout": "shared"},
        "broken": {"path": str(root / "wiki")},
    }
    git(root / "shop", "remote", "add", "origin", REMOTE)
    async with house_with(scripted(root / "state", projects=projects)) as started:
        await started.start()
        yield started


async def read_directory(chat):
    return Path(re.findall(r"(?m)^/.*", (await chat.say("sh pwd")).content.decode())[0])


@pytest.mark.suite("ci")
async def test_two_conversations_change_one_file_and_each_gets_its_own(house, root):
    chats = {"first": AgentChannel(house), "second": AgentChannel(house)}
    prompts = (chat.say(f"!project Shop write report.md {word}") for word, chat in chats.items())
    for reply in await asyncio.gather(*prompts):
        assert b"**shop**, in its own clone, on the branch `corral/" in reply.content
    for word, chat in chats.items():
        assert files_of(await chat.say("link report.md")) == {"report.md": word.encode()}
    branches = {(await c.say("sh git branch --show-current")).content for c in chats.values()}
    assert len(branches) == 2
    assert (await chats["first"].say("sh git remote get-url origin")).content == REMOTE.encode()
    assert not (await chats["first"].say("sh find .git -type f -links +1")).content.count(b".git")
    assert (root / "shop/report.md").read_text() == "old"
    assert git(root / "shop", "status", "--porcelain", "--branch") == "## main"
    assert git(root / "shop", "branch") == "* main"


@pytest.mark.suite("ci")
async def test_senders_choose_a_name_and_never_a_path(house, root):
    chat = AgentChannel(house)
    assert b"1. shop: The web shop\n2. wiki\n" in (await chat.say("!project")).content
    for name in (root / "wiki", "../wiki", "nonesuch"):
        reply = await chat.say(f"!project {name} hello")
        assert reply.content.startswith(b"There is no such project, so nothing was done.")
    failed = await chat.say("!project broken hello")
    assert (failed.outcome, b"could not be cloned" in failed.content) == ("start_failed", True)
    assert "does not exist" in (await chat.output(failed))["stderr"]
    assert b"in no project" in (await chat.say("!project")).content


async def test_another_project_is_another_session_and_the_same_one_is_not(house, root):
    chat = AgentChannel(house)
    await chat.say("outside")
    assert (await chat.say("!project wiki")).content.startswith(b"Started a new conversation.")
    assert await read_directory(chat) == root / "wiki"
    assert (await chat.say("!project 2 history")).content.endswith(b"\n\nsh pwd")
    await chat.say("/clear")
    assert await read_directory(chat) == root / "wiki"
    assert b"no history" in (await chat.say("!project shop history")).content
    assert b"in no project" in (await chat.say("!project default")).content


async def test_the_next_conversation_of_a_place_keeps_its_project(house):
    before, after = AgentChannel(house, place="room"), AgentChannel(house, place="room")
    await before.say("!project shop write report.md private")
    assert b"old" in (await after.say("sh cat report.md")).content.splitlines()
    assert (
        b"in no project" in (await AgentChannel(house, place="other room").say("!project")).content
    )


async def test_naming_a_project_does_not_make_a_quiet_check_speak(house):
    assert (await AgentChannel(house).say("!project wiki check NOTHING_TO_REPORT")).content == (
        b"NOTHING_TO_REPORT"
    )


async def test_changed_settings_never_move_a_session(tmp_path):
    shop, blog = (create_repository(tmp_path / name, name=name) for name in ("shop", "blog"))
    async with house_with(scripted(tmp_path, projects={"shop": shop})) as house:
        await house.start()
        outside, inside = AgentChannel(house), AgentChannel(house, place="room")
        directory = await read_directory(outside)
        await inside.say("!project shop hello")
        runner = scripted(tmp_path, projects={"blog": blog}, default_project="blog")
        await replace_runner(house, runner)
        assert await read_directory(outside) == directory
        assert (await AgentChannel(house).say("sh cat name.md")).content.endswith(b"blog")
        for chat in (inside, AgentChannel(house, place="room")):
            refused = await chat.say("sh pwd")
            assert refused.outcome == "start_failed"
            assert b"the project shop is not available" in refused.content
        assert (await inside.say("!project default sh cat name.md")).content.endswith(b"blog")


@pytest.mark.parametrize(
    "work",
    [
        "echo new > report.md",
        "touch untracked",
        f"echo new > report.md; {COMMIT}",
        f"git checkout -qb side; echo new > report.md; {COMMIT}; git checkout -q main",
        f"git checkout -q --detach; echo new > report.md; {COMMIT}",
        "echo new > report.md; git -c user.name=A -c user.email=a@example.org stash -q",
        "rm -rf .git",
    ],
)
async def test_a_checkout_with_work_is_never_removed(tmp_path, work):
    projects = {"shop": create_repository(tmp_path / "shop", report="old")}
    runner = scripted(tmp_path, projects=projects, default_project="shop", checkouts_max=1)
    async with house_with(runner) as house:
        await house.start()
        owner = AgentChannel(house)
        await owner.say(f"sh {work}")
        refused = await AgentChannel(house).say("hello")
        assert (refused.outcome, b"checkouts_max" in refused.content) == ("start_failed", True)
        assert (await owner.say("sh ls report.md")).content == b"report.md"


async def test_a_checkout_without_work_makes_room_and_comes_back_on_its_branch(tmp_path):
    projects = {"shop": create_repository(tmp_path / "shop", report="old")}
    orphan = git(tmp_path / "shop", "commit-tree", "-m", "Release", "HEAD^{tree}")
    git(tmp_path / "shop", "tag", "on-no-branch", orphan)
    runner = scripted(tmp_path, projects=projects, default_project="shop", checkouts_max=1)
    async with house_with(runner) as house:
        await house.start()
        first, second = AgentChannel(house), AgentChannel(house)
        await first.say(f"sh echo pushed > report.md; {COMMIT}; git push -q origin HEAD")
        directory = await read_directory(first)
        question = await first.say("run deploy")
        assert (await second.say("hello")).outcome == "start_failed"  # it is in use
        await first.answer(question, "no")
        assert (await second.say("sh cat report.md")).content.endswith(b"old")
        assert len(list(directory.parent.glob("[!.]*"))) == 1
        assert not list(directory.parents[1].glob("checkouts-*/*/.temporary*"))
        reply = await first.say("sh cat report.md")
        assert b"This is a new clone of the project.)\n\npushed" in reply.content
        assert await read_directory(first) == directory


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
async def test_a_repository_of_another_user_is_cloned(tmp_path):
    source = tmp_path / 'a "shop"'
    projects = {"shop": create_repository(source, report="old")}
    git(source, "remote", "add", "origin", "../upstream.git")
    for path in (source, *source.rglob("*")):
        shutil.chown(path, "nobody")
    async with house_with(scripted(tmp_path, projects=projects, default_project="shop")) as house:
        await house.start()
        reply = await AgentChannel(house).say("sh git remote get-url origin")
        assert reply.content.decode().startswith(f"{tmp_path}/upstream.git\n"), house.log(RUNNER)


async def test_an_empty_repository_is_cloned(tmp_path):
    git(tmp_path, "init", "shop")
    projects = {"shop": {"path": str(tmp_path / "shop")}}
    async with house_with(scripted(tmp_path, projects=projects, default_project="shop")) as house:
        await house.start()
        reply = await AgentChannel(house).say("sh git branch --show-current")
        assert reply.content.startswith(b"corral/")
        assert reply.content.endswith(b"has no commits.)")
