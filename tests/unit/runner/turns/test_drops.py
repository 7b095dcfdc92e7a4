"""A runner sends an issue task's unpushed work, and deletes only the clone that it has sent."""

import asyncio
import hashlib
import os
import subprocess
from pathlib import Path

import pytest

from corral.core.wire import attachments
from corral.core.wire.issue_drops import DropQuery, split_reply
from corral.core.wire.steering import STEER_ID
from corral.local.servers.wait import until_true
from corral.runner.projects.clones.versions import compute_version
from corral.runner.protocol.names import session_id
from tests.harness.forge.mocks import GIT_ENV
from tests.unit.runner.runner_host import AGENT
from tests.unit.runner.turns.test_homes import message
from tests.unit.runner.turns.test_issue_tasks import OPEN, backlog, mock

__all__ = ["backlog", "mock"]
in_ci = pytest.mark.suite("ci")
SESSION = session_id(AGENT, "a2a", b"task")
COMMIT = "git -c user.name=A -c user.email=a@example.org commit -q"


async def ask(backlog, *versions):
    """Return the report, the text and the files."""
    fields = message("ada", session="query", conversations=("task",))
    result = await backlog.runner.run(DropQuery(versions).encode(), approval=STEER_ID, **fields)
    files = [file.body for file in attachments.decode(result.attachments)]
    return *split_reply(result.reply.decode()), files


async def work(backlog, script):
    """Run the task, and return its clone."""
    await backlog.send(1, f"sh {script}", session=SESSION)
    (clone,) = backlog.runner.channels.glob("checkouts-*/*/shop-*-????????????")
    return Path(os.path.realpath(clone))


def run_in(clone, script):
    subprocess.run(["sh", "-ec", script], cwd=clone, env=GIT_ENV, check=True)


async def test_a_version_changes_with_any_file_but_not_with_a_fetch(tmp_path, blockbuster):
    blockbuster.deactivate()
    (tmp_path / ".git/objects").mkdir(parents=True)
    versions = [await compute_version(tmp_path)]
    for name in (".git/objects/pack", ".git/FETCH_HEAD"):
        (tmp_path / name).touch()
    assert await compute_version(tmp_path) == versions[0]
    for name, text in (("a", "1"), ("a", "22"), (".git/HEAD", "1")):
        (tmp_path / name).write_text(text)
        versions.append(await compute_version(tmp_path))
    assert len(set(versions)) == len(versions)


@in_ci
async def test_a_clone_is_deleted_only_in_the_state_of_its_patch(backlog, blockbuster):
    blockbuster.deactivate()
    clone = await work(backlog, f"echo one >a; git add a; {COMMIT} -m Cart; echo two >b")
    report, text, (patch,) = await ask(backlog)
    assert report.is_whole, text
    assert report.files == (hashlib.sha256(patch).hexdigest(),)
    assert b"+one\n" in patch
    assert b"+two\n" in patch

    (clone / "b").write_text("owt\n")
    changed, _, _ = await ask(backlog, *report.versions)
    assert len(changed.versions) == 1
    assert (clone / "b").exists()
    await backlog.restart()
    gone, text, files = await ask(backlog, *changed.versions)
    assert (gone.versions, text, files) == ((), "", [])
    assert not clone.exists()


@in_ci
async def test_pushed_work_needs_no_patch_and_keeps_its_pull_request(backlog, mock, blockbuster):
    blockbuster.deactivate()
    clone = await work(backlog, OPEN)
    run_in(clone, "echo node_modules >>.git/info/exclude; mkdir node_modules; touch node_modules/a")
    report, text, files = await ask(backlog)
    assert (report.is_whole, text, files) == (True, "", [])
    assert not (await ask(backlog, *report.versions))[0].versions
    assert mock.read_branch(mock.get_pull(3).branch)
    assert (await backlog.ask(1)).entries[0].open_pull == 3


@in_ci
async def test_all_that_a_patch_leaves_out_is_named(backlog, blockbuster):
    blockbuster.deactivate()
    clone = await work(backlog, f"echo one >a; git add a; {COMMIT} -m Cart")
    cases = (
        ("printf '\\0' >logo", "the changes to `logo`", "rm logo"),
        ("echo x >.notes", "the changes to `.notes`", "rm .notes"),
        ("echo log >>.git/info/exclude; echo x >log", "the ignored `log`", "rm log"),
        ("echo 2 >a; git add a; echo 3 >a", "the staged version of `a`", "git reset -q --hard"),
        ("echo 2 >a; git stash -q", "the stash", "git stash drop -q"),
        (
            f"{COMMIT} --allow-empty -m Tag; git tag t; git reset -q --hard HEAD~",
            "the unpushed commits",
            "git tag -d t",
        ),
        (
            "git update-index --assume-unchanged a",
            "any edits to `a`",
            "git update-index --no-assume-unchanged a",
        ),
        ("mv .git/HEAD .git/DAEH", "is damaged", "mv .git/DAEH .git/HEAD"),
    )
    for script, named, undo in cases:
        run_in(clone, script)
        report, text, _ = await ask(backlog)
        assert not report.is_whole, script
        assert named in text.partition("would lose")[2]
        run_in(clone, undo)
    assert (await ask(backlog))[0].is_whole


@in_ci
async def test_a_clone_stays_while_a_turn_works_in_it(backlog, blockbuster):
    blockbuster.deactivate()
    clone = await work(backlog, "echo one >a")
    report, _, _ = await ask(backlog)
    wait = "sh touch began; until [ -e go ]; do sleep 0.05; done"
    turn = asyncio.create_task(backlog.send(1, wait, session=SESSION, starts=False, task="reply"))
    await until_true((clone / "began").exists, 60, "the turn")
    assert (await ask(backlog, *report.versions))[0].is_busy
    (clone / "go").touch()
    await turn
    assert (clone / "a").exists()
