"""The child process that prints one model's list prices, from the data in genai-prices.

That library takes over 30 MiB, which a process never gives back. So only this one imports it.
Its updates from the network are opt-in, and nothing here starts them.
"""

import json
import signal
import sys
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final

import genai_prices
from genai_prices.data_snapshot import get_snapshot
from genai_prices.types import ModelPrice, TieredPrices

from corral.runner.spending.families import list_namesakes, list_relatives
from corral.runner.spending.rates import Rates, read_rates

TIMEOUT_S: Final = 60
_TOKEN_PRICES: Final = {"input_mtok", "output_mtok"}


def main() -> None:
    """Read the arguments of `look_up` from standard input, and print its result."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(TIMEOUT_S)
    json.dump(look_up(*json.load(sys.stdin)), sys.stdout)


def look_up(model: str, api_url: str, service_tier: str, speed: str) -> tuple[list[Rates], str]:
    """Return a model's rates, and the relative that they come from if it has none of its own."""
    if tiers := find_tiers(model, api_url, service_tier, speed):
        return tiers, ""
    relative = _find_dearest_relative(model.rpartition("/")[2])
    if not relative:
        return [], ""
    return find_tiers(relative, "", service_tier, speed), relative


def _find_dearest_relative(model: str) -> str:
    """Search the current models of the maker that the name suggests."""
    listed: dict[str, Rates] = {}
    for provider in get_snapshot().providers:
        if provider.model_match and provider.model_match.is_match(model):
            for one in provider.models:
                tiers = _list_tiers(one.get_prices(datetime.now(UTC)))
                is_callable = one.is_match(one.id) and provider.model_match.is_match(one.id)
                if tiers and is_callable and not one.deprecated:
                    listed.setdefault(one.id, tiers[0])
    # A search fee marks a maker's general models. Its specialised ones can be far dearer.
    general = [name for name, rates in listed.items() if rates.web_search_usd]
    relatives = list_relatives(model, listed) or list_namesakes(model, general or listed)

    def rank(name: str) -> tuple[float, float]:
        rates = listed[name]
        return rates.input + rates.output, rates.cache_read

    return max(relatives, key=rank, default="")


def find_tiers(model: str, api_url: str, service_tier: str, speed: str) -> list[Rates]:
    """Return a model's rates for each context length, or nothing if it has no price."""
    context = {"service_tier": service_tier, "speed": speed}
    context = {key: value for key, value in context.items() if value}
    for name, provider in _list_candidates(model, api_url):
        try:
            found = genai_prices.calc_price(
                genai_prices.Usage(), name, price_context=context, **provider
            )
        except LookupError:
            continue
        return _list_tiers(found.model_price)
    return []


def _list_candidates(model: str, api_url: str) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the model at its server. A gateway is unknown, so then the name must tell."""
    if api_url:
        yield model, {"provider_api_url": api_url}
    yield model, {}
    if "/" in model:  # such as anthropic/claude-opus-5.5
        yield model, {"provider_id": "openrouter"}
        yield model.rpartition("/")[2], {}


def _list_tiers(model_price: ModelPrice) -> list[Rates]:
    prices = {name: price for name, price in vars(model_price).items() if price is not None}
    if prices and not prices.keys() & _TOKEN_PRICES:  # it is paid by the page or the minute
        return []
    thresholds = {0}
    for price in prices.values():
        if isinstance(price, TieredPrices):
            thresholds |= {tier.start + 1 for tier in price.tiers}
    tiers = []
    for tokens in sorted(thresholds):
        rates = read_rates({name: _select_price(price, tokens) for name, price in prices.items()})
        tiers.append(rates._replace(input_tokens_min=tokens))
    return tiers


def _select_price(price: Any, input_tokens: int) -> float:
    if not isinstance(price, TieredPrices):
        return float(price)
    reached = [tier.price for tier in price.tiers if input_tokens > tier.start]
    return float(reached[-1] if reached else price.base)
