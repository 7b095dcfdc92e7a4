"""Daily budgets for runs, run time and cost. No I/O: the time and the usage are arguments."""

import functools
import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, time, timedelta, tzinfo
from enum import StrEnum
from typing import Any, Final
from zoneinfo import ZoneInfo

MEASURES: Final = ("runs", "run_time_s", "cost")
START_MEASURES: Final = ("run_time_s", "cost")  # for an admitted job, whose run is reserved
ANY: Final = "*"  # the name of a budget for everybody who has none of their own


class Scope(StrEnum):
    AGENT = "agent"  # all work of one agent
    UNPROMPTED = "unprompted"  # its work that no message started
    SENDER = "sender"  # one user's or one webhook's work, with all agents
    SHARE = "share"  # one user's or one webhook's part of `UNPROMPTED`, named "AGENT PAYER"


Account = tuple[Scope, str]


@dataclass(frozen=True, slots=True)
class Budget:
    """The limits for one day. None: no limit."""

    runs: int | None = None
    run_time_s: float | None = None
    cost: float | None = None


@dataclass(slots=True)
class BudgetUsage:
    runs: int = 0
    run_time_s: float = 0.0
    cost: float = 0.0

    def exhausts(self, budget: Budget) -> list[str]:
        """Return the measures that have reached their limit."""
        exhausted = []
        for name in MEASURES:
            limit = getattr(budget, name)
            if limit is not None and getattr(self, name) >= limit:
                exhausted.append(name)
        return exhausted


@dataclass(frozen=True, slots=True)
class Budgets:
    """All budgets, and the time zone whose midnight resets them."""

    by_account: Mapping[Account, Budget] = field(default_factory=dict, hash=False)
    time_zone: str = "UTC"
    share: float = 1.0  # of what others have left of an unprompted budget, for one payer
    daily_cost_max: Mapping[str, float] = field(default_factory=dict, hash=False)  # by agent

    def get(self, account: Account) -> Budget:
        return self.by_account.get(account) or self.by_account.get((account[0], ANY), Budget())

    def compute_share(self, ghost: str, others: BudgetUsage) -> Budget:
        """Return what one payer may use of an agent's unprompted budget, beside the others."""
        whole = self.get((Scope.UNPROMPTED, ghost))
        part: dict[str, Any] = {}
        for name in MEASURES:
            limit = getattr(whole, name)
            # With a share of 1, the whole budget's limit is the only one.
            if limit is not None and self.share < 1:
                remaining = max(0, limit - getattr(others, name))
                allowed = round(self.share * remaining, 6)
                part[name] = math.ceil(allowed) if name == "runs" else allowed
        return Budget(**part)

    def limit(self, *scopes: Scope) -> bool:
        """Whether there is any limit in these scopes."""
        if Scope.AGENT in scopes and self.daily_cost_max:
            return True
        return any(
            scope in scopes and budget != Budget() for (scope, _), budget in self.by_account.items()
        )

    def day_of(self, instant: datetime) -> tuple[datetime, datetime]:
        """Return when the instant's day starts and ends, in UTC."""
        zone = load_zone(self.time_zone)
        today = instant.astimezone(zone).date()
        start = datetime.combine(today, time(), zone)
        end = datetime.combine(today + timedelta(days=1), time(), zone)
        return start.astimezone(UTC), end.astimezone(UTC)

    def describe_reset(self, instant: datetime) -> str:
        _, end = self.day_of(instant)
        return f"The budget resets on {format_time(end, self.time_zone)}."


def format_time(instant: datetime, time_zone: str) -> str:
    return f"{instant.astimezone(load_zone(time_zone)):%Y-%m-%d at %H:%M} ({time_zone})"


@functools.cache  # it reads a file
def load_zone(name: str) -> tzinfo:
    """UTC works without a time zone database."""
    return UTC if name == "UTC" else ZoneInfo(name)


def accounts_of(ghost: str, payer: str, *, unprompted: bool) -> list[Account]:
    """Return the accounts that a job is charged to. `payer` is empty if it has no owner."""
    accounts = [(Scope.AGENT, ghost)]
    if unprompted:
        accounts += [(Scope.UNPROMPTED, ghost), (Scope.SHARE, f"{ghost} {payer}".strip())]
    if payer:
        accounts.append((Scope.SENDER, payer))
    return accounts


class DailySpending:
    """The day's usage while jobs are admitted, in order. `rows` come from `read_usage`."""

    def __init__(self, budgets: Budgets, rows: Iterable[Mapping[str, Any]] = ()) -> None:
        self._budgets = budgets
        self.usage: defaultdict[Account, BudgetUsage] = defaultdict(BudgetUsage)
        self.guessed: set[Account] = set()  # their cost includes a guess
        self._billed: defaultdict[str, float] = defaultdict(float)  # by agent
        for row in rows:
            self._billed[row["ghost"]] += row.get("billed_cost", 0)
            for account in accounts_of(row["ghost"], row["payer"], unprompted=row["unprompted"]):
                if row.get("is_guess"):
                    self.guessed.add(account)
                usage = self.usage[account]
                usage.runs += row["runs"]
                usage.run_time_s += row["run_time_s"]
                if row["cost"]:
                    usage.cost = round(usage.cost + row["cost"], 6)

    def get_budget(self, account: Account) -> Budget:
        """Return an account's limits. A share's depend on what the other payers have used."""
        scope, name = account
        if scope is Scope.AGENT:
            return self._get_agent_budget(name)
        if scope is not Scope.SHARE:
            return self._budgets.get(account)
        ghost = name.partition(" ")[0]
        whole = self.usage[Scope.UNPROMPTED, ghost]
        own = self.usage[account]
        others = BudgetUsage(
            runs=whole.runs - own.runs,
            run_time_s=whole.run_time_s - own.run_time_s,
            cost=whole.cost - own.cost,
        )
        return self._budgets.compute_share(ghost, others)

    def _get_agent_budget(self, ghost: str) -> Budget:
        """`daily_cost_max` covers only billed calls, so any other cost raises the limit."""
        budget = self._budgets.get((Scope.AGENT, ghost))
        limit = self._budgets.daily_cost_max.get(ghost)
        billed = self._billed[ghost]
        if limit is None or not billed:
            return budget
        other_cost = max(self.usage[Scope.AGENT, ghost].cost - billed, 0)
        cost = round(limit + other_cost, 6)
        if budget.cost is not None and budget.cost < cost:
            return budget
        return replace(budget, cost=cost)

    def find_exhausted(
        self, accounts: Iterable[Account], measures: Collection[str] = MEASURES
    ) -> Scope | None:
        """Return the scope of the first account that cannot pay for another run."""
        for account in accounts:
            exhausted = self.usage[account].exhausts(self.get_budget(account))
            if any(name in measures for name in exhausted):
                return account[0]
        return None

    def find_overspent(self, accounts: Iterable[Account]) -> Scope | None:
        """Return the scope of the first account whose running work must stop."""
        return self.find_exhausted(accounts, ("cost",))

    def add_run(self, accounts: Iterable[Account]) -> None:
        for account in accounts:
            self.usage[account].runs += 1

    def remove_run(self, accounts: Iterable[Account]) -> None:
        for account in accounts:
            self.usage[account].runs -= 1
