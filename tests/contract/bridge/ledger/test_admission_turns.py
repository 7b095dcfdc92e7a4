"""Concurrent admission: a decision based on stale state is made again."""

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest

from corral.bridge import ids
from corral.bridge.errors import LedgerError
from corral.bridge.incoming import Cancel, Classified, Committed, Ignored
from corral.bridge.ledger.database import Target
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.local.servers.wait import until_async
from tests.contract.bridge.ledger.bridge import PATIENCE_S
from tests.contract.bridge.ledger.kit import (
    ALICE,
    ROOM,
    SMALL,
    incoming,
    mention,
    rows,
    waits_for_a_row,
)


async def test_two_transactions_at_once_never_exceed_the_capacity(target: Target, sql: Any) -> None:
    both = [LedgerAdmission(target, SMALL) for _ in range(4)]
    answers = await asyncio.gather(
        *(
            one.admit(incoming(str(n), mention(f"a{n}"), mention(f"b{n}", room="!b")))
            for n, one in enumerate(both)
        )
    )
    committed = [one for one in answers if isinstance(one, Committed)]
    assert sum(one.accepted for one in committed) == SMALL.global_queue_capacity
    assert sum(one.denied for one in committed) == 8 - SMALL.global_queue_capacity
    for one in both:
        await one.close()


BESIDE = {
    "alone": (mention("a"),),
    "with more": (mention("a"), Cancel("$x", ROOM, ALICE, "$a", 1)),
    "without a job": (Ignored("$i", "own", 0),),
}


@pytest.mark.suite("quick")
@pytest.mark.parametrize("events", BESIDE.values(), ids=BESIDE)
async def test_a_concurrent_admission_is_planned_again(
    admission: LedgerAdmission, sql: Any, events: Sequence[Classified]
) -> None:
    """What was decided on an older state of the ledger is not written, but decided anew."""
    before = await sql.fetchval("SELECT admissions FROM bridge_intake")
    async with sql.transaction():
        await another_admits(sql, "$a")
        ours = asyncio.create_task(admission.admit(incoming("1", *events)))
        await until_async(lambda: waits_for_a_row(sql), PATIENCE_S, "the intake to wait")
    assert await ours == Committed(ignored=len(events))
    assert await rows(sql) == []
    assert await sql.fetchval("SELECT admissions FROM bridge_intake") == before + 2


async def test_constant_write_conflicts_fail_without_writing(
    admission: LedgerAdmission, sql: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("corral.bridge.ledger.transactions.admission.CONFLICTS_MAX", 1)
    async with sql.transaction():
        await another_admits(sql, "$b")
        ours = asyncio.create_task(admission.admit(incoming("1", mention("a"))))
        await until_async(lambda: waits_for_a_row(sql), PATIENCE_S, "the intake to wait")
    with pytest.raises(LedgerError, match="1 write conflicts"):
        await ours
    assert await sql.fetchval("SELECT count(*) FROM bridge_appservice_transactions") == 0
    assert await admission.admit(incoming("1", mention("a"))) == Committed(accepted=1)


async def another_admits(sql: Any, event_id: str) -> None:
    await sql.execute("UPDATE bridge_intake SET admissions = admissions + 1")
    await sql.execute(
        "INSERT INTO bridge_seen VALUES ($1)", ids.mention_key(event_id, mention("a").ghost)
    )


async def test_remembered_counts_never_overfill_a_room_or_deny_a_free_one(admission, target, sql):
    other = LedgerAdmission(target, SMALL)
    await admission.admit(incoming("first", mention("first")))
    for number in range(SMALL.room_queue_capacity - 1):
        await other.admit(incoming(f"t{number}", mention(f"m{number}")))
    await other.close()
    for name in ("full", "still-full"):
        assert await admission.admit(incoming(name, mention(name))) == Committed(denied=1)
    await sql.execute("DELETE FROM bridge_delegations")
    assert await admission.admit(incoming("free", mention("free"))) == Committed(accepted=1)
