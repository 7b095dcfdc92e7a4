"""Charge what tasks cost outside their turns, and stop the work that a used-up budget covers.

A stop follows from the ledger's state alone. So any process may look for stops at any time, and a
kill loses none.
"""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final

from corral.bridge import context_keys, crashpoints, ids
from corral.bridge.budgets import (
    START_MEASURES,
    Account,
    Budgets,
    DailySpending,
    Scope,
    accounts_of,
)
from corral.bridge.connection import Connection
from corral.bridge.domain import BUDGET_REASON_OF, ControlKind
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger.background import Owner
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.spending.budgets import read_spending
from corral.bridge.origins import RULES_OF, Origin
from corral.core.crashpoints import crashpoint
from corral.core.sqlfiles import load_sql
from corral.core.wire.costs import TaskCost
from corral.core.wire.waits import Wait

SQL: Final = load_sql("corral.bridge", "sql/costs.sql")
# Work that has cost nothing for so long is stopped only at its next cost.
BACKGROUND_ACTIVE_FOR: Final = timedelta(hours=1)
_QUEUES: Final = [wait.value for wait in Wait]


async def record_report(connection: Connection, cost: TaskCost, owner: Owner) -> None:
    """Charge the increase of a total that no turn carries. Needs a transaction."""
    task = (owner.ghost, cost.task)
    place = (owner.room_id, owner.thread_root, owner.context_key)
    await connection.execute(SQL["lock_task"], *task)
    total = (cost.amount, cost.has_unpriced)
    counted = (cost.is_guess, cost.billed_amount)
    await connection.execute(SQL["record_report"], *task, *total, owner.sender, *place, *counted)


async def enforce_budgets(connection: Connection, budgets: Budgets) -> None:
    """Queue the stops of the running, waiting and background work that has no budget left."""
    if not budgets.limit(*Scope):
        return
    turns = await connection.fetch(SQL["list_turns"], _QUEUES)
    tasks = await connection.fetch(SQL["list_background"], BACKGROUND_ACTIVE_FOR)
    if not turns and not tasks:
        return
    spending = await read_spending(connection, budgets)
    for task in tasks:
        if spending.find_overspent(_list_accounts(task)):
            cause = f"{task['task']} {task['background_at'].isoformat()}"
            notice_id = ids.room_notice(NoticeKind.OVER_BUDGET, cause, task["ghost"])
            await connection.execute(SQL["stop_background"], task["ghost"], task["task"], notice_id)
    for turn in turns:  # waiting ones come first, because a stop makes room for them
        if scope := _find_exhausted(spending, turn):
            await _stop_turn(connection, turn["job_id"], scope)


def _list_accounts(work: Mapping[str, Any]) -> list[Account]:
    """Return the accounts whose budgets stop a turn or background work.

    `unprompted_budget` pays for every own turn, but spares those of a person's request.
    """
    is_prompted = RULES_OF[work["origin"] or Origin.LATE].is_prompted
    return accounts_of(work["ghost"], work["payer"], unprompted=not is_prompted)


async def is_unprompted_task(ledger: Ledger, ghost: str, task: str | None) -> bool:
    """Whether a schedule, a webhook, a label or a pull request is known to have begun a task."""
    origin = await ledger.fetchval(SQL["read_origin"], ghost, task)
    return origin not in (None, Origin.LATE) and not RULES_OF[origin].is_prompted


def _find_exhausted(spending: DailySpending, turn: Mapping[str, Any]) -> Scope | None:
    accounts = _list_accounts(turn)
    if turn["is_waiting"]:
        return spending.find_exhausted(accounts, START_MEASURES)
    return spending.find_overspent(accounts)


async def _stop_turn(connection: Connection, job_id: str, scope: Scope) -> None:
    control_id = ids.control(job_id, ControlKind.CANCEL, "", 0)
    fingerprint = ids.fingerprint(ControlKind.CANCEL, "", "", 0, "")
    reason = BUDGET_REASON_OF[scope].value
    await connection.execute(SQL["stop_turn"], job_id, reason, control_id, fingerprint)
    crashpoint(crashpoints.BUDGET_STOP)


async def report_background_stop(
    ledger: Ledger, notice: Mapping[str, Any], context_id: str, text: str
) -> None:
    """Post a notice's text through a job, so that its reader can send `!retry`."""
    job_id = ids.job(notice["notice_id"], notice["ghost"])
    key = context_keys.add_branch(notice["context_key"], job_id)
    values = (notice["notice_id"], job_id, ids.message(job_id), key, text, context_id)
    await ledger.execute(SQL["report_stop"], *values)
