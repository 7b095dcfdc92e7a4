"""Read the day's usage, and limit the notices about refusals that can repeat."""

from collections.abc import Iterable
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from corral.bridge.budgets import ANY, Budget, Budgets, DailySpending, Scope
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


async def read_spending(connection: Connection, budgets: Budgets) -> DailySpending:
    start, _ = budgets.day_of(datetime.now(UTC))
    return DailySpending(budgets, await connection.fetch(SQL["read_usage"], start))


async def limit_notices(
    connection: Connection, denials: Iterable[Denial], budgets: Budgets, *, unprompted: bool = False
) -> None:
    """Keep one notice per window. A person is reminded of a budget; a room is told once a day."""
    now = datetime.now(UTC)
    budget_window = BUDGET_NOTICE_WINDOW
    if unprompted:
        _, day_end = budgets.day_of(now)
        budget_window = day_end - now
    rows = []
    for job_id, reason, room_id, ghost, source in denials:
        key = digest("corral.bridge.notice-window/1", reason.value, room_id, ghost, source)
        window = budget_window if reason in BUDGET_REASONS else NOTICE_WINDOW
        rows.append((job_id, key, window))
    if rows:
        await connection.execute(SQL["limit_notices"], *zip(*rows, strict=True))


async def list_budgets(connection: Connection, budgets: Budgets) -> list[dict[str, Any]]:
    """Return each account that has usage today or a budget of its own, as JSON values."""
    spending = await read_spending(connection, budgets)
    _, day_end = budgets.day_of(datetime.now(UTC))
    named = {(scope, name) for scope, name in budgets.by_account if name != ANY}
    rows = []
    for account in sorted({*named, *spending.usage}):
        scope, name = account
        limit = spending.get_budget(account)
        # A share without a limit is left out.
        if scope is Scope.SHARE and limit == Budget():
            continue
        usage = spending.usage[account]
        rows.append(
            {
                "scope": scope.value,
                "name": name,
                "used": asdict(usage),
                "is_guess": account in spending.guessed,
                "limit": asdict(limit),
                "exhausted": usage.exhausts(limit),
                "resets_at": day_end.isoformat(),
            }
        )
    return rows
