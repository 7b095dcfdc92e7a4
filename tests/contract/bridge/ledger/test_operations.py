"""Operator functions: listing, showing, explaining, resolving and cancelling jobs; metrics."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import prometheus_client  # noqa: F401  its import reads files, which must not happen on the loop
import pytest

from corral.bridge import ids
from corral.bridge.a2a.queries import Queries
from corral.bridge.domain import Limits
from corral.bridge.errors import JobStateError, NoSuchJobError
from corral.bridge.issues.forge_watch import ForgeWatch
from corral.bridge.ledger import database
from corral.bridge.ledger.database import KNOWN, Ledger, Target, connection
from corral.bridge.ledger.operators import admin
from corral.bridge.ledger.operators.metrics import JobMetrics
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.worker.late_tasks.late_output import LateWatcher
from corral.core.metrics import Metrics
from tests.contract.bridge.ledger.bridge import Bridge
from tests.contract.bridge.ledger.kit import ROOM, incoming, mention

SECRET = "zanzibar"


async def test_an_uncertain_job_is_listed_explained_and_resolved(bridge: Bridge) -> None:
    await bridge.receive(mention("a", text=f"lost {SECRET}"))
    await bridge.quiet()
    [row] = await admin.list_jobs(bridge.pool, None, 10)
    job_id = row["job_id"]
    message_id = bridge.peers.agent.sends[0].message_id
    for any_id in (job_id, "$a", message_id, bridge.peers.rooms.events[0].event_id):
        assert await admin.find_job(bridge.pool, any_id) == job_id
    shown = await admin.read_job(bridge.pool, job_id)
    assert await admin.find_job(bridge.pool, shown["txn_id"]) == job_id
    text = "\n".join(admin.explain_job(shown))
    assert message_id in text
    assert "will not be sent again" in text
    assert SECRET not in json.dumps(shown)
    await admin.resolve(bridge.pool, job_id, "the agent has no such message", by="operator:ann")
    assert await admin.list_jobs(bridge.pool, None, 10) == []
    assert "by operator:ann: the agent has no such message" in "\n".join(
        admin.explain_job(await admin.read_job(bridge.pool, job_id))
    )
    with pytest.raises(JobStateError, match="resolved"):
        await admin.resolve(bridge.pool, job_id, "again")
    assert len(bridge.peers.agent.sends) == 1


@pytest.mark.suite("quick")
async def test_only_uncertain_and_dead_jobs_are_resolved(bridge: Bridge) -> None:
    await bridge.receive(mention("a", text="reply x"))
    await bridge.quiet()
    job_id = await admin.find_job(bridge.pool, "$a")
    with pytest.raises(JobStateError, match="delivered"):
        await admin.resolve(bridge.pool, job_id, "x")
    with pytest.raises(JobStateError, match="nothing to cancel"):
        await admin.cancel(bridge.pool, job_id)
    with pytest.raises(NoSuchJobError):
        await admin.find_job(bridge.pool, "$nothing")


async def test_a_transaction_of_several_jobs_names_them(bridge: Bridge) -> None:
    await bridge.receive(mention("a", text="reply x"), mention("b", text="reply y"))
    await bridge.quiet(2)
    jobs = [await admin.find_job(bridge.pool, event) for event in ("$a", "$b")]
    shown = await admin.read_job(bridge.pool, jobs[0])
    with pytest.raises(JobStateError, match="2 jobs belong to") as refused:
        await admin.find_job(bridge.pool, shown["txn_id"])
    assert all(job in refused.value.hint for job in jobs)


async def test_explain_reports_a_dead_worker(bridge: Bridge) -> None:
    await bridge.receive(mention("a", text="task 600 x"))
    await bridge.reaches("awaiting_task")
    job_id = await admin.find_job(bridge.pool, "$a")
    shown = await admin.read_job(bridge.pool, job_id)
    assert f"{shown['lease_owner']} is processing it." in "\n".join(admin.explain_job(shown))
    gone = {**shown, "worker_seen": False}
    assert "is dead or disconnected" in "\n".join(admin.explain_job(gone))
    await bridge.pool.execute(
        "UPDATE bridge_workers SET lock_id = DEFAULT WHERE worker_id = $1",
        shown["lease_owner"],
    )
    assert not (await admin.read_job(bridge.pool, job_id))["worker_seen"]


async def test_the_operator_cancels_queued_and_running_jobs(bridge: Bridge) -> None:
    await bridge.receive(mention("a", text="task 600 x"), mention("b", text="reply never"))
    await bridge.reaches("awaiting_task")
    queued = await admin.find_job(bridge.pool, "$b")
    text = "\n".join(admin.explain_job(await admin.read_job(bridge.pool, queued)))
    assert "waits for the older job" in text
    assert await admin.cancel(bridge.pool, queued, by="operator:ann") == "ended"
    assert await admin.cancel(bridge.pool, await admin.find_job(bridge.pool, "$a")) == "asked"
    assert await bridge.quiet(2) == [("denied", "task_canceled"), ("denied", "canceled")]
    assert sorted(bridge.peers.rooms.said(ROOM)) == ["NOTICE canceled", "NOTICE task_canceled"]
    assert len(bridge.peers.agent.begun) == 1
    text = "\n".join(admin.explain_job(await admin.read_job(bridge.pool, queued)))
    assert "canceled by operator:ann" in text


async def test_metrics_tell_states_and_ages_without_rooms_or_users(one_target):
    metrics = Metrics("bridge")
    counts = JobMetrics(metrics)
    async with Ledger(one_target, 1) as ledger, Bridge(one_target) as bridge:
        await bridge.receive(mention("a", text="lost x"), mention("b", text="task 600 x"))
        await bridge.reaches("awaiting_task")
        await counts.refresh(ledger)
    text = metrics.render()
    assert 'bridge_jobs{state="awaiting_task"} 1.0' in text
    assert 'bridge_jobs_unresolved{state="ambiguous"} 1.0' in text
    assert "example.org" not in text


def run(target: Target, folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """As a process, with the settings of a service."""
    config = {
        "homeserver_url": "http://127.0.0.1:1", "server_name": "example.org", "as_token": "a",
        "hs_token": "h", "database": target.dsn, "agents": {"scout": {"url": "http://x/"}},
    }  # fmt: skip
    (folder / "bridge.json").write_text(json.dumps(config))
    environ = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": os.pathsep.join(sys.path),
        "BRIDGE_CONFIG": str(folder / "bridge.json"),
    }
    argv = [sys.executable, "-W", "error", "-m", "corral.bridge.main", *arguments]
    return subprocess.run(argv, env=environ, capture_output=True, text=True)


def test_the_commands(one_target: Target, tmp_path: Path) -> None:
    listed = run(one_target, tmp_path, "jobs", "list", "--json")
    assert (listed.returncode, json.loads(listed.stdout)) == (0, {"jobs": []}), listed.stderr
    for arguments in (("jobs", "explain", "$x"), ("jobs", "show", "$x")):
        asked = run(one_target, tmp_path, *arguments)
        assert asked.returncode == 66
        assert "no job has the id $x" in asked.stderr
    assert run(one_target, tmp_path, "resolve", "x", "--note", "y").returncode == 66
    assert run(one_target, tmp_path, "cancel", "x").returncode == 66


async def test_a_command_that_changes_a_job_tells_who_did_it(
    one_target: Target, tmp_path: Path
) -> None:
    async with Bridge(one_target) as bridge:
        await bridge.receive(mention("a", text=f"lost {SECRET}"))
        await bridge.quiet()
        job_id = await admin.find_job(bridge.pool, "$a")
        words = ("resolve", job_id, "--note", f"it said {SECRET}", "--json")
        done = await asyncio.to_thread(run, one_target, tmp_path, *words)
    assert (done.returncode, json.loads(done.stdout)["ok"]) == (0, True)
    told = json.loads(done.stderr)
    assert (told["logger"], told["event"]) == ("bridge.audit", "operator resolved")
    assert (told["job_id"], told["by"]) == (job_id, admin.operator_name())
    assert (told["before"], told["after"]) == ("ambiguous", "resolved")
    assert SECRET not in done.stderr


async def test_commands_refuse_a_newer_schema(one_target: Target, tmp_path: Path) -> None:
    later = len(KNOWN) + 1
    async with connection(one_target) as made:
        await made.execute("INSERT INTO bridge_migrations VALUES ($1, '', $1)", later)
        try:
            for words in (("jobs", "list"), ("jobs", "show", "x"), ("cancel", "x")):
                asked = await asyncio.to_thread(run, one_target, tmp_path, *words)
                assert asked.returncode not in {0, 66}, words
                assert "too new" in asked.stderr
        finally:
            await made.execute("DELETE FROM bridge_migrations WHERE number = $1", later)


def test_every_end_is_explained() -> None:
    """Each state and each reason has lines; none of them fails on a missing field."""
    from corral.bridge.domain import TERMINAL_STATE_OF, Reason

    row: dict[str, Any] = dict.fromkeys(
        ["waits_for", "task_id", "lease_owner", "error_code", "edit_event_id", "primary_event_id",
         "notice_event_id", "notice_pending", "resolved_at", "resolved_note", "resolved_by",
         "canceled_by", "lease_valid", "worker_seen"]
    )  # fmt: skip
    row |= {
        "job_id": "j", "ghost": "g", "room_id": "r", "attempts": 1, "never_left": 0, "polls": 0,
        "a2a_message_id": "m", "context_id": "c", "failures": 0, "due_in_s": 0.0,
        "terminal_at": "then",
    }  # fmt: skip
    for reason in Reason:
        found = admin.explain_job(
            {**row, "state": TERMINAL_STATE_OF[reason].value, "reason": reason.value}
        )
        assert any(reason.value in line for line in found)


async def test_explain_follows_the_order_per_conversation(target):
    threads = {"a": "$a", "b": "$b", "c": "$b"}
    requests = [
        mention(name, context_key=f"!r {root}", room="!r") for name, root in threads.items()
    ]
    admission = LedgerAdmission(target, Limits())
    await admission.admit(incoming("1", *requests))
    await admission.close()
    a, b, c = (ids.job(f"${name}", "scout") for name in threads)
    async with Ledger(target, 1) as ledger:
        rows = [await admin.read_job(ledger, job, order_per_conversation=True) for job in (b, c)]
        assert [row["waits_for"] for row in rows] == [None, b]
        assert (await admin.read_job(ledger, b))["waits_for"] == a


@pytest.mark.suite("ci")
async def test_the_pool_opens_one_connection_at_a_time_up_to_its_size(one_target, monkeypatch):
    connect, opening, all_open = database.connect_primary, asyncio.Lock(), asyncio.Barrier(4)

    async def connect_alone(*arguments, **options):
        assert not opening.locked()
        async with opening:
            return await connect(*arguments, **options)

    async def borrow():
        async with ledger.connection() as borrowed:
            await all_open.wait()
            return borrowed.get_server_pid()

    monkeypatch.setattr(database, "connect_primary", connect_alone)
    async with Ledger(one_target, 4) as ledger:
        assert len(set(await asyncio.gather(*(borrow() for _ in range(12))))) == 4


@pytest.mark.suite("ci")
async def test_the_watches_of_idle_agents_share_a_connection(one_target):
    ghosts = [f"agent{number}" for number in range(8)]
    polling, active = asyncio.Barrier(len(ghosts) + 1), asyncio.Event()

    async def list_late(ghost, cursor):
        await polling.wait()  # the long polls end together
        return []

    async def card(ghost):
        await asyncio.Event().wait()

    agents = SimpleNamespace(list_late=list_late, card=card, sends_late_output=lambda _: True)
    async with Ledger(one_target, len(ghosts)) as ledger:
        watcher = LateWatcher(
            ledger,
            agents,
            Limits(),
            None,
            None,
            None,
            ForgeWatch(Queries(ledger, agents, None), ()),
        )
        watching = asyncio.create_task(watcher.run(ghosts, active, gateways=ghosts))
        active.set()
        for _ in range(3):
            await polling.wait()
        watching.cancel()
        await asyncio.wait([watching])
        assert ledger._pool.get_size() <= 2  # the check of access at the start may open one
