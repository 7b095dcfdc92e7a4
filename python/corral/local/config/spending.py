"""The default limits on what an agent spends, and what a start says about them."""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from corral.core.diagnosis.findings import Finding
from corral.local.stack.findings import brief
from corral.local.stack.own_agent import OwnAgent
from corral.runner.spending import countable

# The NixOS modules read it too.
DEFAULT_BUDGETS: Final = json.loads(Path(__file__).with_name("budgets.json").read_bytes())


def add_daily_limit(
    entry: Mapping[str, Any], bridge: Mapping[str, Any], *, is_isolated: bool
) -> dict[str, Any]:
    """Return the bridge's settings for an agent, with the default if a proxy may count its calls.

    The limit covers only what the agent's runner reports as counted on an API key.
    """
    may_be_counted = is_isolated or "url" in entry
    if may_be_counted and _find_budget_cost(entry, bridge) is None:
        return {"daily_cost_max": DEFAULT_BUDGETS["daily_cost_max"], **entry}
    return dict(entry)


def _find_budget_cost(entry: Mapping[str, Any], bridge: Mapping[str, Any]) -> object:
    """Return the `cost` of an agent's budget, or None. The bridge has not validated it yet."""
    budget = entry.get("budget", bridge.get("agent_budget"))
    if not isinstance(budget, Mapping) or budget.get("cost") is False:
        return None
    return budget.get("cost")


def explain_limits(name: str, agent: OwnAgent, bridge: Mapping[str, Any]) -> Iterator[Finding]:
    """Say which limits an agent has, or why the defaults do not apply. `bridge` may be empty."""
    runner = agent.runner
    if not (runner["kind"] == "acp" or agent.is_chat or agent.isolate):
        return
    variables = agent.collect_variables()
    network = agent.sandbox_plan.network if agent.sandbox_plan else None
    if obstacle := countable.find_obstacle(network, runner["command"], variables):
        yield brief(f"{name} has no default limit on its cost", [f"Reason: {obstacle}."], [])
        return
    is_billed = countable.is_billed_by_use(runner["command"], variables)
    lines = []
    if cap := countable.choose_cap(runner.get("task_cost_max"), is_billed=is_billed):
        lines.append(f"A task is stopped at an estimated cost of {cap:g} USD (task_cost_max).")
    elif is_billed:
        lines.append("With task_cost_max = false, a task has no cap.")
    if is_billed:
        lines.append(_describe_day(name, bridge))
    else:
        lines.append("The default limits do not apply to a subscription.")
    yield brief(f"{name}'s model calls are counted", lines, [])


def _describe_day(name: str, bridge: Mapping[str, Any]) -> str:
    if not bridge:
        return "Only a bridge limits a day's cost, and none runs here."
    entry = bridge.get("agents", {}).get(name, {})
    limits = []
    if (cost := _find_budget_cost(entry, bridge)) is not None:
        setting = "budget" if "budget" in entry else "agent_budget"
        limits.append(f"{cost} USD a day ({setting})")
    if limit := entry.get("daily_cost_max"):
        limits.append(f"{limit} USD a day (daily_cost_max)")
    if not limits:
        return "With daily_cost_max = false, a day's cost has no limit."
    return f"Its work is stopped at {' or '.join(limits)}."
