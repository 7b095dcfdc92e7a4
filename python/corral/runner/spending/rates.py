"""A model's rates, and the arithmetic that turns a response's usage into a price. No I/O."""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from corral.runner.network.counting.usage import Usage

MICROS_PER_USD: Final = 1_000_000


class Basis(Enum):
    """How well a price is known."""

    KNOWN = auto()  # stated by the response, or from the user's table or the price list
    GUESS = auto()  # the price of the model's family, or a flat estimate
    NONE = auto()  # the high price, which only the user's own cap applies


class Price(NamedTuple):
    """What one attempt has cost, in millionths of a US dollar."""

    micros: int
    basis: Basis


class Rates(NamedTuple):
    """USD for a million tokens, which is also millionths of a dollar for one token.

    They apply to the whole of a response that has at least `input_tokens_min` of input.
    """

    input: float
    output: float
    cache_read: float
    cache_write: float
    cache_write_1h: float
    web_search_usd: float = 0
    request_usd: float = 0
    input_tokens_min: int = 0


def read_rates(prices: Mapping[str, float | None]) -> Rates:
    """Read prices under the names that genai-prices and the `prices` table have in common."""
    given = {name: price for name, price in prices.items() if price is not None}
    uncached = given.get("input_mtok", 0)
    return Rates(
        input=uncached,
        output=given.get("output_mtok", 0),
        cache_read=given.get("cache_read_mtok", uncached),
        cache_write=given.get("cache_write_mtok", uncached),
        cache_write_1h=given.get("cache_write_1h_mtok", 2 * uncached),
        web_search_usd=given.get("web_searches_kcount", 0) / 1000,
        request_usd=given.get("requests_kcount", 0) / 1000,
    )


def compute_micros(usage: Usage, tiers: Sequence[Rates]) -> int:
    """Return a response's price in millionths of a dollar. `tiers` are in ascending order."""
    rates = tiers[0]
    for tier in tiers:
        if usage.input_tokens >= tier.input_tokens_min:
            rates = tier
    # A server's numbers may contradict each other, which must not lower the price.
    uncached = max(usage.input_tokens - usage.cache_read_tokens - usage.cache_write_tokens, 0)
    briefly_cached = max(usage.cache_write_tokens - usage.cache_write_1h_tokens, 0)
    token_micros = (
        uncached * rates.input
        + usage.cache_read_tokens * rates.cache_read
        + briefly_cached * rates.cache_write
        + usage.cache_write_1h_tokens * rates.cache_write_1h
        + usage.output_tokens * rates.output
    )
    fees_usd = usage.web_searches * rates.web_search_usd + rates.request_usd
    return round(token_micros + fees_usd * MICROS_PER_USD) + usage.fee_micros
