"""Count a session's tokens and cost. No I/O."""

import re
from collections.abc import Mapping
from typing import Any

from corral.core.shapes import as_object
from corral.runner.spending.texts import format_estimate


def add_usage(
    usage: dict[str, Any], report: Mapping[str, Any], *, resets: bool | None = None
) -> None:
    """Merge a `usage_update`, or the `usage` of a prompt's response, into a stored record.

    `resets` says whether the agent's total starts from zero in each process, if that is known.
    """
    for key in ("used", "size", "inputTokens", "outputTokens"):
        if _is_amount(report.get(key)):
            usage[key] = report[key]
    # In the record, `amount` is the agent's latest total, and `cost` is the sum of its increases.
    cost = as_object(report.get("cost"))
    amount = cost.get("amount", "")
    if _is_amount(amount):
        last = _read_amount(usage, "amount")
        total = _read_amount(usage, "cost")
        if usage.pop("restarted", False):  # the first report of a new process
            last = _find_start(usage, amount, resets=resets)
            usage["start"] = last
        # A total that has fallen was counted from zero again.
        spent = amount - last if amount >= last else amount
        usage["cost"] = total + spent
        usage["unreported"] = take_unreported(usage) + spent
        usage["amount"] = amount
        usage["currency"] = re.sub("[^A-Z]", "", str(cost.get("currency")).upper())[:3]


def _find_start(usage: dict[str, Any], amount: float, *, resets: bool | None) -> float:
    """Return the total that a new process has started from, given its first report.

    ACP's total is per session. But an agent may count from zero again, or from what it had saved
    before the previous process, if that was killed. Only the record's `saved`, from the session's
    file, tells these apart for certain.
    """
    last = _read_amount(usage, "amount")
    if resets or (resets is None and usage.get("resets")):
        return 0
    saved = usage.pop("saved", None)
    if _is_amount(saved) and saved <= amount:
        return min(float(saved), last)  # what it spent after its last report is still to be charged
    if amount > last or not usage.get("prompted", True):  # without a prompt, nothing was spent
        return min(amount, last)
    earlier_start = _read_amount(usage, "start")
    if 0 < earlier_start < amount:
        return earlier_start
    usage["resets"] = last > 0
    return 0


def change_payer(usage: dict[str, Any], payer: str) -> None:
    """Keep an unreported cost for its own sender's next turn, and bring up this sender's."""
    former = usage.get("payer", payer)
    if former != payer:
        owed = as_object(usage.get("owed"))
        if amount := take_unreported(usage):
            owed[str(former)] = amount
        usage["unreported"] = _read_amount(owed, payer)
        usage["owed"] = owed
        owed.pop(payer, None)
    usage["payer"] = payer


def take_unreported(usage: dict[str, Any]) -> float:
    """Remove and return the cost that no turn's result has carried yet."""
    amount = usage.pop("unreported", 0.0)
    return float(amount) if _is_amount(amount) else 0.0


def format_usage(usage: Mapping[str, Any]) -> str:
    amounts = {key: value for key, value in usage.items() if _is_amount(value)}
    used = amounts.get("used")
    size = amounts.get("size")
    cost = amounts.get("cost")
    read = amounts.get("inputTokens")
    written = amounts.get("outputTokens")
    lines = []
    if used is not None and size:
        lines.append(f"- Context: {used:,.0f} of {size:,.0f} tokens ({used / size:.0%})")
    if read is not None and written is not None:
        lines.append(f"- Last turn: {read:,.0f} input and {written:,.0f} output tokens")
    if usage.get("is_estimate"):
        estimate = format_estimate(
            cost or 0,
            has_unpriced=bool(usage.get("has_unpriced")),
            is_guess=bool(usage.get("is_guess")),
        )
        lines.append(f"- Cost of this conversation: {estimate}")
    elif cost is not None:
        amount = f"{cost:.4f}" if 0 < cost < 0.01 else f"{cost:.2f}"
        lines.append(f"- Cost of this conversation: {amount} {usage.get('currency', '')}")
    return "\n".join(lines) or "The agent has reported no usage for this conversation."


def _read_amount(record: Mapping[str, Any], key: str) -> float:
    return float(record[key]) if _is_amount(record.get(key)) else 0.0


def _is_amount(value: Any) -> bool:
    return isinstance(value, int | float) and 0 <= value < 2**63
