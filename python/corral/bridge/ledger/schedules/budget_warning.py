"""Warn the owner of a schedule that it can use up a daily budget."""

import asyncio
from collections.abc import Iterable
from datetime import timedelta
from itertools import islice
from typing import Final

from corral.bridge.budgets import Budgets, DailySpending, accounts_of
from corral.bridge.connection import Connection
from corral.bridge.ledger.schedules.schedule import Schedule
from corral.bridge.ledger.schedules.store import SQL
from corral.core.times.recurrence import ONCE

FREQUENT_RUNS: Final = 24  # a day; what a run costs is not known in advance
COUNTED_MAX: Final = 86_400


async def warn_of_budget(connection: Connection, schedule: Schedule, budgets: Budgets) -> str:
    """Return a paragraph to append to the schedule's confirmation, or an empty text."""
    accounts = accounts_of(schedule.ghost, schedule.owner or "", unprompted=True)
    spending = DailySpending(budgets)
    limits = [spending.get_budget(account) for account in accounts]
    allowed = min((limit.runs for limit in limits if limit.runs is not None), default=None)
    is_metered = any(limit.run_time_s is not None or limit.cost is not None for limit in limits)
    if schedule.rule == ONCE or (allowed is None and not is_metered):
        return ""
    rows = await connection.fetch(SQL["repeating"], schedule.owner, schedule.ghost)
    runs = await asyncio.to_thread(_count_daily_runs, map(Schedule.of, rows))
    lead = f"\n\nWarning: your schedules with this agent run {runs} times a day"
    result = "all of them are skipped until midnight, your reminders too"
    if allowed is not None and runs >= allowed:
        return f"{lead}, and your budget allows {allowed} at most. After that, {result}."
    if is_metered and runs > FREQUENT_RUNS:
        return f"{lead}. If they use up your budget for cost or run time, {result}."
    return ""


def _count_daily_runs(schedules: Iterable[Schedule]) -> int:
    """Count the runs in the 24 hours from each schedule's next run."""
    runs = 0
    for schedule in schedules:
        if schedule.next_at is None:
            continue
        runs += 1
        end = schedule.next_at + timedelta(days=1)
        for instant in islice(schedule.recurrence.following(schedule.next_at), COUNTED_MAX):
            if instant >= end:
                break
            runs += 1
    return runs
