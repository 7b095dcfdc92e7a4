"""Data loss: a flushed Redis, a deleted group or stream, and an outdated ledger."""

import asyncio
import os
import shutil
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from corral.demo.checker.evidence import Evidence
from corral.demo.checker.inbound import reconcile
from corral.demo.checker.ledger import read_effects
from corral.demo.deployment import Deployment
from corral.demo.plan import Planned
from corral.demo.scenarios.collect import collect
from corral.demo.workload import send_all
from corral.local.servers import wait
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER, Options
from corral.runner.supervision import processes
from tests import suites
from tests.harness.inbound import boundaries
from tests.harness.inbound.trial import Trial, edit_for, launch_for

QUIET_S = 30.0
SOURCES = ("a2a", "chat")


class House:
    """A deployment with its readers, and rounds of messages through it."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.board = deployment.board
        self._round = 0

    def messages(self, **options: Any) -> list[Planned]:
        """A round of messages; no message id is used twice."""
        self._round += 1
        planned = []
        for item in boundaries.workload(**options):
            name = b"%d-" % self._round + item.fields[b"message_id"]
            fields = {**item.fields, b"message_id": name}
            planned.append(replace(item, key=1000 * self._round + item.key, fields=fields))
        return planned

    async def send(self, **options: Any) -> None:
        await send_all(self.deployment.sender, self.messages(**options), time.monotonic())

    async def quiet(self) -> None:
        assert await self.deployment.until_quiet(QUIET_S), self.board.waiting

    async def quiet_without(self, first_key: int) -> None:
        """At rest, whatever became of messages before `first_key`: Redis has lost some of them."""
        waiting = self.board.waiting

        async def at_rest() -> bool:
            if any(sent.key >= first_key for sent in waiting.values()):
                return False
            return not any(source["open"] for source in (await self.status()).values())

        await wait.until_async(at_rest, QUIET_S, "all that is left to be answered")
        assert await self.deployment.until_quiet(QUIET_S, awaiting=False)

    async def status(self) -> Mapping[str, Mapping[str, Any]]:
        answer = await self.deployment.control({"op": "status"})
        return {source["source"]: source for source in answer["sources"]}

    async def until_state(self, state: str) -> None:
        async def reached() -> bool:
            found = await self.status()
            return all(found[name]["state"] == state for name in SOURCES)

        await wait.until_async(reached, 20, f"the sources to be {state}")

    async def judge(self, **changes: Any) -> Evidence:
        """Nothing may be broken."""
        evidence = replace(await collect(self.deployment, quiet=True), **changes)
        violations = [str(violation) for violation in reconcile(evidence).violations]
        assert violations == []
        return evidence

    def starts(self) -> Counter[tuple[str, str]]:
        """By source and entry, whatever the incarnation in the turn's id."""
        lines = read_effects(self.deployment.effects_file)
        started = [line for line in lines if line.ev == "start"]
        return Counter((line.turn.split(".")[1], line.entry_id or "") for line in started)

    def workers(self, keys: range) -> list[int]:
        """The children of these messages' runs: a run that hangs answers when its child ends."""
        entries = {(sent.source, sent.entry_id) for sent in self.board.sent if sent.key in keys}
        lines = read_effects(self.deployment.effects_file)
        runs = {line.run for line in lines if (line.turn.split(".")[1], line.entry_id) in entries}
        return [one.pid for one in processes.read_table().values() if one.ppid in runs]

    def answers(self) -> Counter[tuple[str, str]]:
        return Counter((seen.source, seen.in_reply_to) for seen in self.board.seen.values())


SERVERS = [("redis", 3), ("valkey", 2)]


@pytest.fixture(params=suites.mark_servers("house", SERVERS), ids=str)
async def house(request: pytest.FixtureRequest) -> AsyncIterator[House]:
    server, protocol = request.param
    trial = Trial("disaster", 1, server=server, protocol=protocol)
    options = Options(
        server=server, protocol=protocol, edit=edit_for(trial), launch=partial(launch_for, trial)
    )
    async with Deployment(options) as deployment:
        readers = [deployment.reader(source) for source in deployment.sources]
        tasks = [asyncio.create_task(reader.run()) for reader in readers]
        yield House(deployment)
        for reader in readers:
            reader.stop()
        await asyncio.gather(*tasks)


async def test_sent_while_nothing_runs(house: House) -> None:
    await house.send()
    assert house.deployment.down()
    await house.deployment.start()
    await house.quiet()
    evidence = await house.judge()
    assert all(sent.while_down for sent in evidence.sent)
    assert len(evidence.seen) == 10


async def test_redis_emptied(house: House) -> None:
    """What was open is still answered, what is new too, and nothing starts again."""
    deployment = house.deployment
    await deployment.start()
    await house.send()
    await house.quiet()
    hanging = range(2000, 2004)  # two of each source: open, however late Redis is emptied
    sending = asyncio.create_task(house.send(hangs=len(hanging)))

    async def all_at_work() -> list[int]:
        found = await asyncio.to_thread(house.workers, hanging)
        return found if len(found) == len(hanging) else []

    workers = await wait.until_async(all_at_work, QUIET_S, "the runs that hang")
    await deployment.ask("FLUSHALL")
    for pid in workers:
        os.kill(pid, signal.SIGKILL)
    await sending
    await house.send()
    await house.quiet_without(first_key=3000)
    were_open = {(sent.source, sent.entry_id) for sent in house.board.sent if sent.key in hanging}
    await wait.until_true(lambda: were_open <= house.board.answered, QUIET_S, "what was open")
    outcomes = {(seen.source, seen.in_reply_to): seen.outcome for seen in house.board.seen.values()}
    assert [outcomes[entry] for entry in were_open] == ["completed"] * len(hanging)
    evidence = await collect(deployment, quiet=True)
    rows = {(row.source, row.entry_id) for row in evidence.rows}
    lost = {(sent.source, sent.entry_id) for sent in evidence.sent} - rows
    evidence.removed = [f"{source}/{entry}" for source, entry in lost]
    # The model expects a run that hangs to time out; these were let go.
    evidence.sent = [replace(s, action="answer") if s.key in hanging else s for s in evidence.sent]
    broken = {violation.rule for violation in reconcile(evidence).violations}
    # Entries and answers that were in Redis alone went with it; all else holds.
    assert broken <= {"lost", "unanswered"}
    assert max(house.starts().values()) == 1
    assert max(house.answers().values()) == 1
    last = [sent for sent in evidence.sent if sent.key >= 3000]
    assert all((sent.source, sent.entry_id) in rows for sent in last if sent.label == "normal")


@pytest.mark.parametrize("what", ["group", "stream"])
async def test_group_or_stream_gone(house: House, what: str) -> None:
    deployment = house.deployment
    await deployment.start()
    await house.send()
    await house.quiet()
    before = house.starts()
    for source in SOURCES:
        inbox = f"scout:{source}:inbox"
        if what == "group":
            await deployment.ask("XGROUP", "DESTROY", inbox, "cowboy")
        else:
            await deployment.ask("DEL", inbox)
    await house.send()
    await house.quiet()
    await house.judge()
    after = house.starts()
    assert {entry: after[entry] for entry in before} == before, "history started again"
    assert max(after.values()) == 1


async def test_group_gone_while_down(house: House) -> None:
    deployment = house.deployment
    await deployment.start()
    await house.send()
    await house.quiet()
    await deployment.supervisor.stop(DAEMON)
    for source in SOURCES:
        await deployment.ask("XGROUP", "DESTROY", f"scout:{source}:inbox", "cowboy")
    await house.send()
    await deployment.start(DAEMON)
    await house.quiet()
    await house.judge()
    assert max(house.starts().values()) == 1


async def test_ledger_of_yesterday(house: House, tmp_path: Path) -> None:
    """An older copy of the ledger is refused until an operator adopts it; nothing runs twice."""
    deployment = house.deployment
    ledger = deployment.topology.ledger("scout")
    await deployment.start()
    await house.send()
    await house.quiet()
    await deployment.supervisor.stop(DAEMON)
    shutil.copytree(ledger.parent, tmp_path / "yesterday")
    await deployment.start(DAEMON)
    await house.send()
    await house.quiet()
    answers, starts = house.answers(), house.starts()
    await deployment.supervisor.stop(DAEMON)
    shutil.rmtree(ledger.parent)
    shutil.copytree(tmp_path / "yesterday", ledger.parent)
    await house.send()
    await deployment.start(DAEMON)
    await house.until_state("blocked")
    found = await house.status()
    assert not found["a2a"]["healthy"]
    assert "cowboy adopt" in found["a2a"]["reason"]
    assert house.starts() == starts, "work began on a ledger that is too old"
    assert (await deployment.control({"op": "adopt"}))["ok"]
    await house.quiet()
    assert max(house.starts().values()) == 1
    assert max(house.answers().values()) == 1
    assert not answers - house.answers()
    wanted = {(s.source, s.entry_id) for s in house.board.sent if s.label == "normal"}
    assert set(house.answers()) == wanted


async def test_everything_killed_at_once_again_and_again(house: House) -> None:
    deployment = house.deployment
    await deployment.start()
    sending = asyncio.create_task(house.send(work_s=0.3))

    def answered(before: int) -> bool:
        nonlocal sending
        if sending.done() and not house.board.waiting:  # all was answered between fewer kills
            sending.result()
            sending = asyncio.create_task(house.send(work_s=0.3))
        return len(house.board.seen) > before

    def back() -> bool:
        """One that was killed counts as running until it is reaped."""
        return all(
            one.running and one.process is not None and one.process.pid not in one.killed_pids
            for one in deployment.supervisor.services.values()
        )

    for _ in range(4):
        await wait.until_true(partial(answered, len(house.board.seen)), QUIET_S, "an answer")
        await wait.until_true(back, QUIET_S, "all processes to be back")
        assert all(deployment.supervisor.kill(name) for name in (DAEMON, RUNNER, REDIS))
    await sending
    await house.quiet()
    evidence = await house.judge()
    assert sum(happening.lethal for happening in evidence.happenings) == 12
