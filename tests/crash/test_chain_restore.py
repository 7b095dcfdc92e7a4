"""Back up all services under load, destroy their data, and restore it.

Synapse is external, so it survives with state newer than the backup. Work that an agent started
before the backup does not start again, and each mention gets one final reply or notice.
"""

import asyncio
import contextlib
import os
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import asyncpg
import pytest
import pytest_asyncio

from corral.backup.create import create_backup
from corral.backup.paths import COWBOY, GATEWAY, REDIS, Host, Place
from corral.backup.restore import restore
from corral.bridge.ledger.database import connection
from corral.core.errors import UsageError
from corral.local.servers import wait
from corral.local.servers.matrix_client import unless_down
from corral.local.servers.postgres import find_postgres
from corral.local.stack import bridge, cowboy, gateway
from corral.local.stack.bridge import BRIDGE, ghost_of
from corral.local.stack.cowboy import DAEMON, RUNNER
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.cases import GATE, PLAIN, Case, Talk
from tests.harness.chain.stack import AGENT, PATIENCE_S, ChainStack
from tests.harness.night.backlog_stack import BacklogStack

MAJOR = 15  # Debian's, whose programs make dumps
SYSTEMCTL = "#!/bin/sh\nfor u in $*; do case $u in -*|show) ;; *) echo inactive ;; esac; done\n"


@dataclass(frozen=True)
class Stack(Host):
    """The chain, as a host has it."""

    chain: ChainStack | None = None

    @property
    def _chain(self) -> ChainStack:
        assert self.chain is not None
        return self.chain

    @property
    def has_bridge(self) -> bool:
        return True

    @property
    def has_gateway(self) -> bool:
        return True

    @property
    def agents(self) -> list[str]:
        return [AGENT]

    @property
    def ledger(self) -> str:
        return self._chain.ledger.dsn

    def places(self) -> dict[str, Place]:
        topology, redis = self._chain.deployment.topology, self._chain.deployment.server.directory
        ledger = topology.ledger(AGENT)
        return {
            GATEWAY: Place(GATEWAY, self._chain.front.folder, "gateway.db"),
            REDIS: Place(REDIS, redis / "appendonlydir", above=redis),
            f"{COWBOY}{AGENT}": Place(f"{COWBOY}{AGENT}", ledger.parent, ledger.name),
        }


@pytest_asyncio.fixture
async def chain(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> AsyncIterator[ChainStack]:
    found = find_postgres().get(MAJOR)
    if found is None or not (found.folder / "pg_dump").exists():
        pytest.skip(f"no PostgreSQL {MAJOR} with pg_dump on this machine")
    ready_to_start()
    monkeypatch.setattr(bridge, "choose_postgres", lambda _: found)
    async with getattr(request, "param", ChainStack)() as made:
        systemctl = tmp_path / "systemctl"
        systemctl.write_text(SYSTEMCTL, encoding="ascii")
        systemctl.chmod(0o755)
        for name, text in made.environment.items():
            monkeypatch.setenv(name, text)
        path = [made.environment["PATH"].split(os.pathsep)[0], str(tmp_path), str(found.folder)]
        monkeypatch.setenv("PATH", os.pathsep.join([*path, made.environment["PATH"]]))
        looking = asyncio.create_task(looks(made))
        yield made
        looking.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await looking


async def looks(chain: ChainStack) -> None:
    """The person's client, which is there all the time."""
    while True:
        await unless_down(chain.person.sync())


async def says(chain: ChainStack, case: Case) -> Talk:
    talk = Talk(chain, case)
    await talk.begin()
    return talk


async def begun(chain: ChainStack, count: int) -> None:
    await wait.until_true(lambda: len(chain.starts()) == count, PATIENCE_S, f"{count} starts")


async def taken(talk: Talk) -> None:
    async def there() -> bool:
        return bool(await talk.chain.jobs(talk.asked))

    await wait.until_async(there, PATIENCE_S, "the bridge to take a mention")


async def lose(chain: ChainStack) -> None:
    """All but Synapse, and what other tests of it need: settings, credentials, sockets."""
    for name in (BRIDGE, gateway.GATEWAY, DAEMON, RUNNER, cowboy.REDIS):
        await chain.kill(name)
    for place in Stack(chain=chain).places().values():
        if place.database:
            for file in place.folder.glob(f"{place.database}*"):
                file.unlink()
        else:
            await asyncio.to_thread(shutil.rmtree, place.folder)
    admin = await asyncpg.connect(chain.bridge.postgres.dsn())
    try:
        await admin.execute("DROP DATABASE bridge WITH (FORCE)")
        await admin.execute("CREATE DATABASE bridge")
    finally:
        await admin.close()


async def all_end(chain: ChainStack, count: int) -> list[Mapping[str, Any]]:
    """Waits until the bridge knows that many, and has ended each; its rows."""
    rows: list[Mapping[str, Any]] = []

    async def ended() -> bool:
        async with connection(chain.ledger) as made:
            rows[:] = [dict(row) for row in await made.fetch("SELECT * FROM bridge_delegations")]
        return len(rows) == count and all(row["terminal_at"] is not None for row in rows)

    await wait.until_async(ended, PATIENCE_S, f"{count} jobs to end")
    assert await chain.deployment.until_quiet(PATIENCE_S, awaiting=False)
    return rows


async def test_a_turn_started_before_the_backup_does_not_start_again(
    chain: ChainStack, tmp_path: Path
) -> None:
    user = Path(chain.bridge.postgres.socket_dir).owner()
    host = Stack(etc=tmp_path / "etc", bridge_user=user, chain=chain)
    said: list[str] = []
    answered = await says(chain, PLAIN)
    await answered.wait_for_reply()
    working = await says(chain, GATE)
    await begun(chain, 2)
    waiting = await says(chain, Case("wait", ("WAIT",)))
    await taken(waiting)  # and kept by the bridge, while another of its room is worked on
    before = chain.starts()
    made = await asyncio.to_thread(create_backup, host, tmp_path / "kept", said.append)
    assert made.one_moment, said
    assert [one.part for one in made.taken] == ["bridge", "gateway", "cowboy-scout", "redis"]

    await chain.open_gate()
    await working.wait_for_reply()
    await waiting.wait_for_reply()
    late = await says(chain, Case("late", ("LATE",)))
    await late.wait_for_reply()
    assert len(chain.starts()) == 4
    await lose(chain)
    meanwhile = await says(chain, Case("meanwhile", ("MEANWHILE",)))
    await asyncio.to_thread(restore, host, tmp_path / "kept", said.append)
    for name in (cowboy.REDIS, RUNNER, DAEMON, gateway.GATEWAY, BRIDGE):
        await chain.start(name)

    rows = await all_end(chain, 5)
    await meanwhile.wait_for_reply()
    # One visible end of each, and it is the answer: a repeated reply or edit is no second event.
    for talk in (answered, working, waiting, late, meanwhile):
        told = talk.final_replies()
        assert talk.case.answered(told), (talk.case.says, told)
        assert len(told) == 1, told
    # The turn that ran during the backup has no result in the restored ledgers.
    ends = Counter((row["state"], row["reason"]) for row in rows)
    assert ends == {("delivered", "answered"): 4, ("ambiguous", "task_interrupted"): 1}, ends
    starts = Counter(chain.starts())
    assert {turn: starts[turn] for turn in before} == dict.fromkeys(before, 1), starts
    # The one that waited and the late one began after the backup, and again, as turns of which the
    # restored ledgers know nothing; the one that was said meanwhile began once.
    assert sorted(starts.values()) == [1] * 7, starts


@pytest.mark.parametrize("chain", [BacklogStack], indirect=True)
async def test_running_and_waiting_issue_tasks_are_restored(chain, tmp_path):
    user = Path(chain.bridge.postgres.socket_dir).owner()
    host = Stack(etc=tmp_path / "etc", bridge_user=user, chain=chain)
    ghost = ghost_of(AGENT)
    starts = chain.model_folder / "starts"
    starts.touch()
    gate = chain.model_folder / "gate"
    script = f"pwd >>{starts}; until [ -e {gate} ]; do sleep 0.1; done"
    async with NioPerson(chain.person.url, "owner") as person:
        room_id = await person.room(ghost)
        await person.say(room_id, chain.compose_command(3, script))
        await wait.until_true(lambda: len(starts.read_text().split()) == 2, PATIENCE_S, "two tasks")
        (queued,) = (await chain.run("corral", "messages", "--state=queued"))["messages"]
        assert (queued["origin"], queued["origin_name"]) == ("issue", "3")
        traced = await chain.run("corral", "trace", "issue:3", status=UsageError.exit_code)
        assert "issue 3 waits for its turn" in str(traced)
        await asyncio.to_thread(create_backup, host, tmp_path / "kept", [].append)
        await lose(chain)
        await asyncio.to_thread(restore, host, tmp_path / "kept", [].append)
        gate.touch()
        for name in (cowboy.REDIS, RUNNER, DAEMON, gateway.GATEWAY, BRIDGE):
            await chain.start(name)
        await person.sees(room_id, ghost, ": 3 issues")
    async with connection(chain.ledger) as ledger:
        rows = await ledger.fetch("SELECT number, starts, reason FROM bridge_issues ORDER BY seq")
    assert [(row["number"], row["starts"]) for row in rows] == [(1, 1), (2, 1), (3, 1)]
    assert [row["reason"] for row in rows] == ["task_interrupted", "task_interrupted", "answered"]
    clones = starts.read_text().split()
    assert len(clones) == len(set(clones)) == 3
