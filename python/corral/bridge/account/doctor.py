"""What `status` and the doctor report about accounts. It is read from the ledger."""

from collections.abc import Iterator
from typing import Any, Final

from corral.bridge.account.problems import ADVICE, SHARED
from corral.bridge.connection import Connection
from corral.bridge.ledger.database import Target, connection, faults_named
from corral.bridge.settings import BridgeSettings
from corral.core.diagnosis.findings import Finding, fault, ok, warning
from corral.core.errors import CorralError
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/accounts.sql")
STALLED_AFTER_S: Final = 120.0  # a sync without news returns after 30 s
_READ_LOG: Final = "check that the bridge runs and reaches the homeserver; its log has the cause"


async def check_accounts(settings: BridgeSettings, target: Target) -> list[Finding]:
    """Return nothing if the ledger is unavailable, which has a finding of its own."""
    try:
        async with connection(target) as database:
            with faults_named():
                return await read_accounts(database, settings)
    except CorralError:
        return []


async def read_accounts(database: Connection, settings: BridgeSettings) -> list[Finding]:
    findings: list[Finding] = []
    for key, agent in settings.agents.items():
        row = await database.fetchrow(SQL["account"], agent.account)
        findings += _check_account(settings, key, row)
    return findings


def _check_account(settings: BridgeSettings, agent: str, row: Any) -> Iterator[Finding]:
    user_id, check = settings.agents[agent].account, f"account {agent}"
    if row is not None and row["problem"] in ADVICE:
        text, hint = ADVICE[row["problem"]]
        yield fault(check, row["problem"], f"{user_id} {text}", hint)
        return
    if row is None or row["sync_age_s"] is None:
        yield fault(check, "sync_stalled", f"{user_id} has not received anything yet", _READ_LOG)
        return
    if row["sync_age_s"] > STALLED_AFTER_S:
        minutes = int(row["sync_age_s"] // 60)
        text = (
            f"{user_id} has not synced for {minutes} minutes; new messages wait on its homeserver"
        )
        yield fault(check, "sync_stalled", text, _READ_LOG)
    else:
        yield ok(check, f"{user_id} is syncing with {row['homeserver_url']}")
    if row["is_shared"]:
        yield warning(check, "account_shared", f"{user_id} {SHARED.text}", SHARED.hint)
    for person in settings.list_people(agent):
        if person not in row["chats_with"]:
            text, hint = f"{user_id} could not invite {person} yet", "check that user id"
            yield warning(check, "chat_not_opened", text, hint)
