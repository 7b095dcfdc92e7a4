"""Clones are made and removed at the same time, and never outnumber `checkouts_max`."""

import asyncio
import os
from collections import defaultdict
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from corral.runner.projects import checkouts
from corral.runner.projects.clones import cloning
from corral.runner.projects.clones.clone_requests import CloneRequest, NoRoomError
from corral.runner.projects.clones.manifests import Manifest, read_manifest, write_manifest
from corral.runner.projects.repositories.git import CommandError
from corral.runner.replies.outcome import AgentError
from corral.runner.storage.directories import remove_tree
from tests.unit.runner.runner_host import WAIT_S


class Source:
    """Checkouts without processes. Each step waits while its name is `held`."""

    def __init__(self, folder, monkeypatch):
        self.held = {}
        self.reached = defaultdict(asyncio.Event)
        self.busy = set()
        self.names = {}  # of the conversations, by checkout and by temporary path
        self.plan = SimpleNamespace(checkouts_max=2, clones_directory=None, projects={})
        git = SimpleNamespace(run=self._run, leaders=set())
        monkeypatch.setattr(checkouts, "Git", lambda *_: git)
        monkeypatch.setattr(cloning, "create_clone", self._create_clone)
        for name in ("list_work", "record_pushed_branch"):
            monkeypatch.setattr(checkouts, name, AsyncMock(return_value=[]))
        for name in ("_confirm_pushes", "_keep_files"):
            monkeypatch.setattr(checkouts.Checkouts, name, AsyncMock(return_value=True))
        directory = folder / "checkouts-scout/a2a"
        directory.mkdir(parents=True)
        self.checkouts = checkouts.Checkouts(
            self.plan, directory, None, self._is_busy, self._vacate
        )

    def locate(self, name):
        return self.checkouts.locate("shop", name)

    def list_clones(self):
        return sorted(self.names[path] for path in self.checkouts.paths.list_existing())

    async def provide(self, name):
        self.busy.add(name)
        self.names[self.locate(name)] = name
        entry = self.checkouts.paths.locate_entry("shop", name)
        async with asyncio.timeout(WAIT_S):
            await self.checkouts.provide(CloneRequest({}, self.locate(name), name), entry)

    async def provide_until(self, name, step):
        """Return the request's task, once it waits at this step."""
        self.held[step] = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(self.provide(name))
        await asyncio.wait_for(self.reached[step].wait(), WAIT_S)
        return task

    async def _pass(self, step):
        if step in self.held:
            self.reached[step].set()
            await self.held[step]

    def _is_busy(self, checkout):
        return self.names[checkout] in self.busy

    async def _vacate(self, checkout):
        await self._pass(f"vacate {self.names[checkout]}")

    async def _create_clone(self, _git, request, directory):
        directory.mkdir()
        (directory / "name").write_text(request.branch)
        write_manifest(request.checkout, Manifest(note=request.branch))
        await self._pass(f"clone {request.branch}")
        return ""

    async def _run(self, program, *arguments):
        for path in map(self.checkouts.directory.joinpath, filter(os.path.isabs, arguments)):
            await self._pass(f"{program} {(path / 'name').read_text()}")
            if program == "rm":
                remove_tree(path)


@pytest.fixture
def source(tmp_path, monkeypatch, blockbuster):
    blockbuster.deactivate()
    return Source(tmp_path, monkeypatch)


@pytest.mark.parametrize("step", ["clone slow", "sync slow"])
async def test_a_slow_clone_holds_its_place_and_delays_no_other(source, step):
    slow = await source.provide_until("slow", step)
    await source.provide("quick")
    with pytest.raises(NoRoomError):
        await source.provide("third")
    source.held[step].set_result(None)
    await slow
    assert source.list_clones() == ["quick", "slow"]
    assert read_manifest(source.locate("slow")).note == "slow"


@pytest.mark.parametrize("step", ["vacate older", "rm older"])
async def test_a_slow_removal_delays_no_other_clone_and_frees_one_place(source, step):
    for name in ("older", "old"):
        await source.provide(name)
    os.utime(source.locate("older"), (0, 0))
    source.busy.clear()
    slow = await source.provide_until("slow", step)
    await source.provide("quick")
    third = asyncio.create_task(source.provide("third"))
    await asyncio.sleep(0)
    source.held[step].set_result(None)
    await slow
    with pytest.raises(NoRoomError):
        await third
    assert source.list_clones() == ["quick", "slow"]


async def test_a_place_that_a_cancelled_removal_leaves_goes_to_the_next(source):
    source.plan.checkouts_max = 1
    await source.provide("old")
    source.busy.clear()
    stopped = await source.provide_until("stopped", "vacate old")
    waiting = asyncio.create_task(source.provide("next"))
    await asyncio.sleep(0)
    del source.held["vacate old"]
    stopped.cancel()
    await waiting
    assert source.list_clones() == ["next"]


async def test_a_failed_clone_frees_its_place_and_spares_the_others_files(source):
    slow = await source.provide_until("slow", "clone slow")
    failing = await source.provide_until("failing", "clone failing")
    source.held["clone failing"].set_exception(CommandError("git: no space"))
    with pytest.raises(AgentError):
        await failing
    await source.provide("next")
    source.held["clone slow"].set_result(None)
    await slow
    assert source.list_clones() == ["next", "slow"]
    assert not list(source.checkouts.directory.glob(".temporary-*"))
