"""Jobs as the rows of `corral messages`, and the counts of `a2a-bridge status`."""

from datetime import timedelta

from corral.bridge.doctor.status import read_status
from corral.bridge.domain import TERMINAL_STATE_OF, Limits, Reason
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.operators.listing import LEDGER, list_requests
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.settings import BridgeSettings
from corral.core.clock import wall_ms
from corral.core.diagnosis.listing import Query
from corral.local.servers.ports import free_port
from tests.contract.bridge.ledger.kit import ALICE, incoming, mention

END = """UPDATE bridge_delegations SET state = $2, reason = $3, terminal_at = now(), prompt = NULL
          WHERE event_id = '$' || $1"""
AGE = """UPDATE bridge_delegations SET created_at = created_at - $2::interval,
                                       due_at = due_at - $2::interval WHERE event_id = '$' || $1"""
START = """UPDATE bridge_delegations SET state = 'awaiting_task', attempts = 1, task_id = $1,
                                         due_at = now() WHERE event_id = '$' || $1"""


async def admit(target, *mentions):
    admission = LedgerAdmission(target, Limits(100, 100))
    try:
        await admission.admit(incoming("txn", *mentions))
    finally:
        await admission.close()


async def states(target, **filters):
    async with Ledger(target, 1) as ledger:
        found = (await list_requests(ledger, Query(wall_ms(), **filters)))["ledgers"][LEDGER]
    return {row["event_id"][1:]: row["state"] for row in found["rows"]}


async def test_a_webhooks_approver_is_not_listed_as_its_sender(target, sql):
    await admit(target, mention("hook"), mention("message"))
    await sql.execute(
        "UPDATE bridge_delegations SET origin = 'webhook', origin_name = 'ci' "
        "WHERE event_id = '$hook'"
    )
    async with Ledger(target, 1) as ledger:
        found = (await list_requests(ledger, Query(wall_ms())))["ledgers"][LEDGER]
    senders = {row["origin"]: row["sender"] for row in found["rows"]}
    assert senders == {"matrix": ALICE, "webhook": None}


async def test_attention_has_the_unknown_failed_stuck_and_held(target, sql):
    ended = {
        "answered": Reason.ANSWERED, "limited": Reason.SENDER_RATE_LIMITED,
        "failed": Reason.TASK_FAILED, "failed-long-ago": Reason.TASK_FAILED,
        "unknown-long-ago": Reason.CALL_UNCERTAIN, "resolved": Reason.TASK_LOST,
        "dead": Reason.AGENT_UNREACHABLE,
    }  # fmt: skip
    alone = [mention(name, room=f"!{name}") for name in (*ended, "unclaimed", "overdue", "held")]
    await admit(target, *alone, mention("running"), mention("behind"))
    for name, reason in ended.items():
        await sql.execute(END, name, TERMINAL_STATE_OF[reason], reason)
    minutes = {"unclaimed": 2, "overdue": 66, "running": 61, "behind": 720}
    for name, age in (minutes | {"failed-long-ago": 1_500, "unknown-long-ago": 9_000}).items():
        await sql.execute(AGE, name, timedelta(minutes=age))
    for name in ("overdue", "held", "running"):
        await sql.execute(START, name)
    await sql.execute(
        "UPDATE bridge_delegations SET resolved_at = now() WHERE room_id = '!resolved'"
    )

    attention = {
        "failed": "failed", "dead": "failed", "unknown-long-ago": "unknown",
        "unclaimed": "stuck", "overdue": "stuck", "held": "held",
    }  # fmt: skip
    assert await states(target, held=["held"], attention=True) == attention
    assert await states(target, held=["held"]) == attention | {
        "answered": "answered", "limited": "refused", "failed-long-ago": "failed",
        "resolved": "unknown", "running": "running", "behind": "queued",
    }  # fmt: skip
    assert await states(target, state="queued") == {"behind": "queued"}
    assert list(await states(target, until_ms=wall_ms() - 100 * 3_600_000)) == ["unknown-long-ago"]
    assert list(await states(target, room="!dead", since_ms=wall_ms() - 3_600_000)) == ["dead"]


async def test_status_counts_every_open_job_and_writes_nothing(target, sql):
    await admit(target, *(mention(str(number)) for number in range(60)))
    nobody = f"http://127.0.0.1:{free_port()}"
    settings = BridgeSettings(
        database=target.dsn, homeserver_url=nobody, server_name="example.org", as_token="a" * 32,
        hs_token="h" * 32, agents={"scout": {"url": nobody}}, listen_port=free_port(),
        room_queue_capacity=100,
    )  # fmt: skip
    tables = "SELECT string_agg(tablename, ',') FROM pg_tables WHERE tablename LIKE 'bridge%'"
    async with sql.transaction():  # any write, even a row lock, would time out behind this lock
        await sql.execute(f"LOCK {await sql.fetchval(tables)} IN EXCLUSIVE MODE")
        findings, counts = await read_status(settings)
    assert counts == {"jobs": {"pending": 60}}
    assert {finding.code for finding in findings} == {
        "ok", "not_serving", "worker_dead", "homeserver_unreachable", "agent_unreachable",
    }  # fmt: skip


async def test_names_are_found_as_they_are_shown(target, sql):
    await admit(target, mention("named", room="!a"), mention("other", room="!b"))
    await sql.execute("INSERT INTO bridge_room_names (room_id, name) VALUES ('!a', 'Shop 100%')")
    for filters in ({"room": "Shop 100%"}, {"room": "shop 100%"}, {"search": "OP 100%"}):
        assert list(await states(target, **filters)) == ["named"]
    assert list(await states(target, search="!B")) == ["other"]
    assert len(await states(target, agent="@Scout:example.org")) == 2
    assert await states(target, search="%_") == await states(target, search="100") == {}
