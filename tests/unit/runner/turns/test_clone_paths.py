"""New clones have short paths, and those of earlier releases stay where they are."""

import shutil
from pathlib import Path

import pytest

from corral.runner.projects.clones.manifests import read_manifest
from corral.runner.protocol.messages import Clones, ListClones
from tests.harness.agents.lab import write
from tests.unit.runner.turns.test_clones import source as source  # noqa: PLC0414  a fixture
from tests.unit.runner.turns.test_successors import FIRST, SECOND, list_clones, make_old_clone, read

pytestmark = pytest.mark.suite("ci")


async def locate(runner, who):
    return Path(await read(runner, "show cwd", who))


async def test_a_short_clone_has_its_entry_and_manifest(runner, source):
    name = "a-project-with-a-long-name"
    write(source / ".git/info/exclude", ".env")
    write(source / ".env", "KEY=hunter2")
    runner.clones = runner.folder / "clones"
    project = {"path": str(source), "copy_ignored": [".env"]}
    await runner.start(projects={name: project}, default_project=name)
    clone = await locate(runner, FIRST)
    assert (clone.parent, len(clone.name)) == (runner.clones, 8)
    (entry,) = runner.channels.glob(f"checkouts-scout/a2a/{name}-*")
    assert entry.resolve() == clone
    assert read_manifest(clone).copied == {".env": "KEY=hunter2"}
    assert [(one.project, one.path) for one in await list_clones(runner)] == [(name, str(clone))]


@pytest.mark.parametrize("is_old", [False, True])
async def test_a_session_gets_a_removed_clones_replacement_at_its_path(runner, source, is_old):
    old = make_old_clone(runner, source, "true") if is_old else None
    clone = await locate(runner, FIRST)
    assert (clone == old) == is_old
    await runner.say("hello", session="other")
    assert not clone.exists()
    assert await locate(runner, FIRST) == clone
    assert len(list(runner.channels.glob("checkouts-scout/a2a/shop-*"))) == 1
    shutil.rmtree(clone)
    assert await list_clones(runner) == ()
    assert await locate(runner, FIRST) == clone


async def test_the_task_after_an_old_clone_gets_a_short_one_and_can_send_files(runner, source):
    make_old_clone(runner, source, "true")
    assert (await runner.run("sh echo one >report\n[it](report)", **SECOND)).attachments
    assert (await locate(runner, SECOND)).parent == runner.channels / "clones"


@pytest.mark.suite("quick")
async def test_a_conversation_above_the_clones_sends_none_of_their_files(runner):
    runner.clones = runner.folder / "clones"
    write(runner.clones / "abcdefgh/file", "private")
    write(runner.clones / "abcdefgh/.git/HEAD", "")
    await runner.start(working_directory=str(runner.folder))
    reply = await runner.say("tool read clones/abcdefgh/file\n[it](clones/abcdefgh/file)")
    assert "outside the agent's workspace" in reply
    assert "abcdefgh" not in await runner.say("!diff")


async def test_sizes_are_measured_on_request_without_following_links(runner, source):
    make_old_clone(runner, source, "head -c 2M /dev/urandom >large && ln -s /usr link")
    runner.table.handle(ListClones())
    runner.table.handle(ListClones(sizes=True))
    listings = [await runner.wait_for(Clones) for _ in range(2)]
    sizes = {listing.sizes: listing.clones[0].size_bytes for listing in listings}
    assert sizes[False] is None
    assert 2 < sizes[True] / 1024**2 < 4
