"""Read the cost that a gateway states in a response's `usage`."""

from typing import Any, Final, NamedTuple

from corral.core.shapes import as_object

COST_MAX_USD: Final = 1_000_000
TICKS_PER_USD: Final = 10**10
_MICROS: Final = 1_000_000


class StatedCost(NamedTuple):
    """Millionths of a US dollar."""

    total: int | None = None
    fee: int = 0  # without a total: what the gateway adds to the provider's own bill


def read_stated_cost(usage: dict[str, Any]) -> StatedCost:
    """With the user's own provider key (BYOK), `cost` is only the gateway's fee."""
    cost = _read_cost(usage)
    if cost is None:
        return StatedCost()
    upstream = _read_usd(as_object(usage.get("cost_details")).get("upstream_inference_cost")) or 0
    # Without an own key, OpenRouter repeats `cost` as the upstream cost.
    has_own_key = usage.get("is_byok", upstream > cost)
    if not has_own_key:
        return StatedCost(round(cost * _MICROS))
    if upstream:
        return StatedCost(round((cost + upstream) * _MICROS))
    return StatedCost(fee=round(cost * _MICROS))


def _read_cost(usage: dict[str, Any]) -> float | None:
    ticks = usage.get("cost_in_usd_ticks")  # xAI
    if type(ticks) is int and 0 <= ticks < COST_MAX_USD * TICKS_PER_USD:
        return ticks / TICKS_PER_USD
    cost = usage.get("cost")
    parts = as_object(cost)  # Perplexity
    currency = parts.get("currency") or usage.get("cost_currency") or usage.get("currency") or "USD"
    if str(currency).upper() != "USD":
        return None
    return _read_usd(parts.get("total_cost", cost))


def _read_usd(value: object) -> float | None:
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    return value if 0 <= value < COST_MAX_USD else None
