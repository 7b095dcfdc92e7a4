"""A conversation works in its own clone, which is never removed while it has work or is in use."""

import os
import subprocess
from pathlib import Path

import pytest

from corral.runner.projects import checkouts
from corral.runner.projects.repositories.pushed_branches import read_pushed_branch

GIT = "git -c user.name=test -c user.email=test@example.org"
COMMIT = f"{GIT} commit -q --allow-empty -m work"
WORK = {
    "changed": "echo more >>file",
    "untracked": "git config status.showUntrackedFiles no && touch new",
    "unpushed": COMMIT,
    "other-branch": f"git checkout -qb side && {COMMIT} && git checkout -q -",
    "stash": f"echo more >>file && {GIT} stash -q",
    "worktree": "git worktree add -q --detach ~/tree",
    "submodule": "mkdir -p .git/modules/lib && touch .git/modules/lib/HEAD",
    "damaged": "echo broken >.git/index",
}


def run_script(script, home):
    environment = {"PATH": os.environ["PATH"], "HOME": str(home)}
    subprocess.run(["/bin/sh", "-c", script], cwd=home, env=environment, check=True)


@pytest.fixture
async def source(runner, tmp_path):
    """The runner's default project, with room for one clone."""
    run_script(f"git init -q shop && cd shop && touch file && git add file && {COMMIT}", tmp_path)
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/sync").write_text("#!/bin/sh\n")  # the real one waits for every other test
    (tmp_path / "bin/sync").chmod(0o755)
    projects = {"shop": {"path": str(tmp_path / "shop")}}
    await runner.start(projects=projects, default_project="shop", checkouts_max=1)
    return tmp_path / "shop"


@pytest.fixture
async def clone(runner, source):
    """The first conversation's clone."""
    directory = Path((await runner.say("show cwd")).splitlines()[-1])
    assert directory != source
    return directory


async def check_kept(runner, clone):
    result = await runner.run("hello", session="second")
    assert (clone / "file").exists()
    assert "all checkouts are in use" in result.detail


@pytest.mark.parametrize("kind", WORK)
async def test_a_clone_with_work_is_kept(runner, source, kind):
    clone = runner.channels / "checkouts-scout/a2a/shop-earlier"
    run_script(f"git clone -q {source} {clone} && cd {clone} && {WORK[kind]}", runner.folder)
    await check_kept(runner, clone)


async def test_a_clone_with_an_open_question_is_kept(runner, clone):
    question = await runner.run("ask edit file")
    await check_kept(runner, clone)
    assert (await runner.answer(question, "yes")).reply == b"allow_once"


async def test_work_that_the_agent_saves_at_its_exit_is_kept(runner, clone):
    await runner.say(f"at-exit {COMMIT}")
    await check_kept(runner, clone)


@pytest.mark.suite("ci")
async def test_a_clone_whose_work_is_pushed_makes_room(runner, clone, source):
    assert {path.stat().st_nlink for path in clone.glob(".git/objects/??/*")} == {1}
    branch = await runner.say("sh git branch --show-current")
    await runner.say(f"sh git switch -qc fix && {COMMIT} && git push -q origin HEAD")
    reply = await runner.say("show cwd", session="second")
    assert Path(reply.splitlines()[-1]) not in (clone, source)
    assert not clone.exists()
    assert read_pushed_branch(clone, branch) == ("origin/fix", "fix")
    assert read_pushed_branch(clone, "corral/successor") is None


async def test_a_sender_chooses_only_a_named_project_and_gets_a_new_session(runner, tmp_path):
    await runner.start(projects={"shop": {"path": str(tmp_path), "checkout": "shared"}})
    before = await runner.say("show sessionId")
    for name in (tmp_path, "..", "../shop"):
        assert "no such project" in await runner.say(f"!project {name} show cwd")
    await runner.say("!project shop")
    assert await runner.say("show sessionId") != before
    await runner.start()
    assert "shop is not available" in (await runner.run("show cwd")).detail


async def share(runner, path):
    project = {"path": str(path), "checkout": "shared"}
    await runner.start(projects={"shop": project}, default_project="shop")


async def test_a_chat_keeps_its_clone_when_the_project_becomes_shared(runner, clone, source):
    await share(runner, source)
    assert (await runner.say("!project shop show cwd")).endswith(str(clone))
    await runner.stop()
    clone.rename(runner.folder / "removed")
    await share(runner, source)
    assert "send only `!project shop`" in (await runner.run("sh touch ran")).detail
    assert not (source / "ran").exists()


@pytest.mark.suite("ci")
async def test_a_changed_project_runs_nothing_until_it_is_chosen_again(runner, clone, source):
    (record,) = runner.channels.glob("*.project")
    record.write_text('{"name": "shop"}')  # as 0.7 wrote it
    await share(runner, source)
    assert await runner.say("show cwd") == str(clone)
    assert "earlier clone stays" in await runner.say("!project shop")
    assert await runner.say("show cwd") == str(source)
    other = runner.folder / "bin"
    for path, kind, directory in ((other, "shared", other), (source, "clone", clone)):
        await runner.start(projects={"shop": {"path": str(path), "checkout": kind}})
        for text in ("hello", "!project shop hello"):
            assert "the project has changed" in (await runner.run(text)).detail
        assert "the project has changed" in await runner.say("!diff")
        assert "Started a new conversation" in await runner.say("!project shop")
        assert await runner.say("show cwd") == str(directory)


@pytest.mark.suite("ci")
@pytest.mark.parametrize("by_agent", [False, True])
async def test_a_further_refusal_runs_no_git_until_the_clone_changes(
    runner, clone, monkeypatch, by_agent
):
    await runner.say("sh echo more >file" if by_agent else f"sh {COMMIT}")
    await check_kept(runner, clone)
    with monkeypatch.context() as patch:
        patch.delattr(checkouts, "list_work")
        await check_kept(runner, clone)
    if by_agent:
        await runner.say("sh true >file")
    else:
        run_script("git push -q origin HEAD", clone)
    await runner.say("hello", session="second")
    assert not clone.exists()
