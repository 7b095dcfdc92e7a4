"""Read the day's usage, and limit the notices about refusals that can repeat."""

from collections.abc import Iterable
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from corral.bridge.budgets import ANY, Budget, Budgets, Scope, Spending
from corral.bridge.connection import Connection
from corral.bridge.domain import BUDGET_REASONS, Reason
from corral.core.ids import digest
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/budgets.sql")
NOTICE_WINDOW: Final = timedelta(minutes=1)
BUDGET_NOTICE_WINDOW: Final = timedelta(minutes=10)


class Denial(NamedTuple):
    """A job that was just stored as denied. `source` is its sender, schedule or webhook."""

    job_id: str
    reason: Reason
    room_id: str
    ghost: str
    source: str


async def read_spending(connection: Connection, budgets: Budgets) -> Spending:
    start, _ = budgets.day_of(datetime.now(UTC))
    return Spending(budgets, await connection.fetch(SQL["read_usage"], start))


async def limit_notices(
    connection: Connection, denials: Iterable[Denial], budgets: Budgets, *, unprompted: bool = False
) -> None:
    """Keep one notice per window. A person is reminded of a budget; a room is told once a day."""
    now = datetime.now(UTC)
    budget_window = budgets.day_of(now)[1] - now if unprompted else BUDGET_NOTICE_WINDOW
    rows = [
        (
            job_id,
            digest("corral.bridge.notice-window/1", reason.value, *subject),
            budget_window if reason in BUDGET_REASONS else NOTICE_WINDOW,
        )
        for job_id, reason, *subject in denials
    ]
    if rows:
        await connection.execute(SQL["limit_notices"], *zip(*rows, strict=True))


async def list_budgets(connection: Connection, budgets: Budgets) -> list[dict[str, Any]]:
    """Return each account that has usage today or a budget of its own, as JSON values."""
    spending = await read_spending(connection, budgets)
    resets_at = budgets.day_of(datetime.now(UTC))[1].isoformat()
    named = {account for account in budgets.by_account if account[1] != ANY}
    limits = {
        account: spending.get_budget(account) for account in sorted({*named, *spending.usage})
    }
    return [
        {
            "scope": account[0].value,
            "name": account[1],
            "used": asdict(spending.usage[account]),
            "limit": asdict(limit),
            "exhausted": spending.usage[account].exhausts(limit),
            "resets_at": resets_at,
        }
        for account, limit in limits.items()
        if account[0] is not Scope.SHARE or limit != Budget()
    ]
