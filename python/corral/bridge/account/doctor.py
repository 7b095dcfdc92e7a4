"""What `status` and the doctor report about accounts. It is read from the ledger."""

from collections.abc import Iterator
from typing import Any, Final

from corral.bridge.account import signing
from corral.bridge.account.problems import ADVICE, SHARED, explain_problem
from corral.bridge.connection import Connection
from corral.bridge.ledger.database import Ledger, Target, connection, faults_named
from corral.bridge.settings import BridgeSettings
from corral.core.diagnosis.findings import Finding, fault, ok, warning
from corral.core.errors import CorralError
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/accounts.sql")
_GAPS: Final = load_sql("corral.bridge", "sql/gaps.sql")
GAP_PATIENCE_S: Final = 10.0  # for a room that is slow, but has not failed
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
        for gap in await database.fetch(_GAPS["list"], agent.account):
            if gap["error_code"] or gap["stalled_s"] > GAP_PATIENCE_S:
                findings.append(_describe_gap(key, gap))
        if settings.encryption:
            keys = await database.fetchrow(signing.SQL["read"], agent.account)
            findings = _add_signing(findings, key, keys)
    return findings


async def is_sync_stalled(ledger: Ledger, settings: BridgeSettings) -> bool:
    """Whether any account receives no messages, for whatever reason."""
    if not settings.has_accounts:
        return False
    for agent in settings.agents.values():
        row = await ledger.fetchrow(SQL["account"], agent.account)
        if row is None or row["sync_age_s"] is None or row["sync_age_s"] > STALLED_AFTER_S:
            return True
    return False


def _describe_gap(agent: str, gap: Any) -> Finding:
    room_id = gap["room_id"]
    cause = gap["error_code"] or "no response yet"
    text = f"{gap['user_id']} cannot catch up in {room_id} ({cause}); that room's messages wait"
    hint = (
        "the bridge keeps trying; tell the homeserver's administrator, "
        "or remove the agent from the room to give up those messages"
    )
    return fault(f"account {agent} in {room_id}", "sync_gap", text, hint)


def _add_signing(findings: list[Finding], agent: str, row: Any) -> list[Finding]:
    """An invitation that waits for the keys has not failed."""
    advice = signing.explain_unsigned(agent, row)
    if advice is None:
        return findings
    check = f"account {agent}"
    if row["is_held"]:
        findings = [
            finding
            for finding in findings
            if not (finding.check == check and finding.code == "chat_not_opened")
        ]
    text = f"{row['user_id']} {advice.text}"
    return [*findings, warning(check, "device_unsigned", text, advice.hint)]


def _check_account(settings: BridgeSettings, agent: str, row: Any) -> Iterator[Finding]:
    user_id = settings.agents[agent].account
    check = f"account {agent}"
    if row is not None and row["problem"] in ADVICE:
        text, hint = explain_problem(row["problem"], row.get("problem_reason"))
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
            text = f"{user_id} could not invite {person} yet"
            hint = "check that user id"
            yield warning(check, "chat_not_opened", text, hint)
        elif person in row.get("unknown_people", ()):  # the ledger may not be migrated yet
            text = f"{person} may not exist: the homeserver shows no profile of that user"
            hint = (
                "check the spelling in --allow or allowed_senders; "
                f"if it is right, accept the invitation from {user_id}"
            )
            yield warning(check, "person_unknown", text, hint)
