"""A session's model, mode and usage, and the commands that show or change them."""

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from corral.cowboy.runner.acp.approvals import as_list, as_object
from corral.cowboy.runner.acp.choices import Choice

MODEL, MODE, USAGE = "model", "mode", "usage"

# Claude runs these itself, but `session/load` then brings the cleared conversation back.
_CLEAR = re.compile(rb"(\s*/(clear|new|reset)(\s+|\Z))+", re.IGNORECASE)
_COMMAND = re.compile(r"\s*!(model|mode|usage)(?:[ \t]+([^\n]{1,200}?))?\s*", re.IGNORECASE)


def split_clear(prompt: bytes) -> tuple[bool, bytes]:
    """Return whether the prompt starts a new conversation, and its remaining text."""
    match = _CLEAR.match(prompt)
    return (True, prompt[match.end() :]) if match else (False, prompt)


def parse_command(prompt: bytes) -> tuple[str, str]:
    """Return the command and its argument. Both are empty for an ordinary prompt."""
    match = _COMMAND.fullmatch(prompt.decode(errors="replace")) if len(prompt) < 1024 else None
    return (match[1].lower(), match[2] or "") if match else ("", "")


@dataclass(slots=True)
class Selector:
    """The model or the mode. `config_id` is empty if the agent has only the older methods."""

    config_id: str = ""
    current: str = ""
    choices: list[Choice] = field(default_factory=list)


class Selectors(dict[str, Selector]):
    """The selectors by category, as the agent last reported them."""

    def __init__(self) -> None:
        super().__init__({MODEL: Selector(), MODE: Selector()})

    def apply(self, report: Mapping[str, Any]) -> None:
        """Apply a response or an update. Config options replace the older fields."""
        for category, title, key in ((MODE, "Mode", "id"), (MODEL, "Model", "modelId")):
            state = as_object(report.get(f"{category}s"))
            if state and not self[category].config_id:
                choices = _list_choices(state.get(f"available{title}s"), key)
                self[category] = Selector("", str(state.get(f"current{title}Id") or ""), choices)
        for option in reversed([*map(as_object, as_list(report.get("configOptions")))]):
            category = str(option.get("category") or option.get("id"))
            if category in self and option.get("type", "select") == "select":
                choices = _list_choices(option.get("options"), "value")
                current = str(option.get("currentValue") or "")
                self[category] = Selector(str(option.get("id")), current, choices)
        if isinstance(mode := report.get("currentModeId"), str):
            self[MODE].current = mode

    def build_request(self, category: str, value: str) -> tuple[str, dict[str, str]]:
        """Return the method and the parameters that select a value."""
        if config_id := self[category].config_id:
            return "session/set_config_option", {"configId": config_id, "value": value}
        return f"session/set_{category}", {f"{category}Id": value}


def _list_choices(options: object, key: str) -> list[Choice]:
    groups = map(as_object, as_list(options))
    flat = (as_object(option) for g in groups for option in as_list(g.get("options")) or [g])
    return [
        Choice(value, str(option.get("name") or value), str(option.get("description") or ""))
        for option in flat
        if isinstance(value := option.get(key), str)
    ]


def is_cost_reset(agent_info: Mapping[str, Any]) -> bool | None:
    """Whether this agent counts its cost from zero in each process. None if that is not known."""
    match = re.match(r"(\d{1,9})\.(\d{1,9})", str(agent_info.get("version")))
    if match is None or not str(agent_info.get("name")).endswith("/claude-agent-acp"):
        return None
    version = int(match[1]), int(match[2])
    if version <= (0, 49):
        return True
    return False if version >= (0, 101) else None


def add_usage(
    usage: dict[str, Any], report: Mapping[str, Any], *, resets: bool | None = None
) -> None:
    """Merge a `usage_update`, or the `usage` of a prompt's response, into a stored record.

    `resets` says whether the agent's total starts from zero in each process, if that is known.
    """
    for key in ("used", "size", "inputTokens", "outputTokens"):
        if _is_amount(report.get(key)):
            usage[key] = report[key]
    cost = as_object(report.get("cost"))
    if _is_amount(amount := cost.get("amount", "")):
        last, total = _read_amount(usage, "amount"), _read_amount(usage, "cost")
        if usage.pop("restarted", False):
            last = usage["start"] = _find_start(usage, amount, resets=resets)
        spent = amount - last if amount >= last else amount
        usage["cost"], usage["unreported"] = total + spent, take_unreported(usage) + spent
        usage["amount"] = amount
        usage["currency"] = re.sub("[^A-Z]", "", str(cost.get("currency")).upper())[:3]


def _find_start(usage: dict[str, Any], amount: float, *, resets: bool | None) -> float:
    """Return the total that a new process has started from, given its first report.

    ACP's total is per session. But an agent may count from zero again, or from what it had saved
    before the previous process, if that was killed.
    """
    last = _read_amount(usage, "amount")
    if resets or (resets is None and usage.get("resets")):
        return 0
    if amount > last or not usage.get("prompted", True):  # without a prompt, nothing was spent
        return min(amount, last)
    if amount > (earlier := _read_amount(usage, "start")) > 0:
        return earlier
    usage["resets"] = last > 0
    return 0


def change_payer(usage: dict[str, Any], payer: str) -> None:
    """Keep an unreported cost for its own sender's next turn, and bring up this sender's."""
    if (former := usage.get("payer", payer)) != payer:
        owed = as_object(usage.get("owed"))
        if amount := take_unreported(usage):
            owed[str(former)] = amount
        usage["unreported"], usage["owed"] = _read_amount(owed, payer), owed
        owed.pop(payer, None)
    usage["payer"] = payer


def take_unreported(usage: dict[str, Any]) -> float:
    """Remove and return the cost that no turn's result has carried yet."""
    amount = usage.pop("unreported", 0.0)
    return float(amount) if _is_amount(amount) else 0.0


def format_usage(usage: Mapping[str, Any]) -> str:
    used, size, cost, read, written = (
        usage[key] if _is_amount(usage.get(key)) else None
        for key in ("used", "size", "cost", "inputTokens", "outputTokens")
    )
    lines = []
    if used is not None and size:
        lines.append(f"- Context: {used:,.0f} of {size:,.0f} tokens ({used / size:.0%})")
    if read is not None and written is not None:
        lines.append(f"- Last turn: {read:,.0f} input and {written:,.0f} output tokens")
    if cost is not None:
        amount = f"{cost:.4f}" if 0 < cost < 0.01 else f"{cost:.2f}"
        lines.append(f"- Cost of this conversation: {amount} {usage.get('currency', '')}")
    return "\n".join(lines) or "The agent has reported no usage for this conversation."


def _read_amount(record: Mapping[str, Any], key: str) -> float:
    return float(record[key]) if _is_amount(record.get(key)) else 0.0


def _is_amount(value: Any) -> bool:
    return isinstance(value, int | float) and 0 <= value < math.ldexp(1, 63)
