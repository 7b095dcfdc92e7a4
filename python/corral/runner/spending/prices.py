"""Price a response's usage: by the agent's `prices` table, or else at list prices."""

import asyncio
import json
import re
import time
from typing import Final, NamedTuple

from corral.core import logs
from corral.core.diagnosis.findings import Finding, warning
from corral.runner.helpers import run_helper
from corral.runner.network.counting.usage import Usage
from corral.runner.protocol.plan import PriceTable
from corral.runner.spending.rates import Rates, compute_micros, read_rates

HIGH_RATES: Final = Rates(
    input=30, output=150, cache_read=3, cache_write=37.5, cache_write_1h=60, web_search_usd=0.025
)
_HIGH_PRICE_TEXT: Final = (
    f"${HIGH_RATES.input:g} for a million input tokens and ${HIGH_RATES.output:g} for a million "
    "output tokens"
)
RATES_TTL_S: Final = 900  # some prices change with the date or the time of day
LOOKUP_ATTEMPTS: Final = 2
MODELS_MAX: Final = 256
NAME_MAX_CHARS: Final = 200  # the agent chooses it
_DATE_SUFFIX: Final = re.compile(r"[-@]\d{4}-?\d\d-?\d\d$")

_log = logs.get("cowboy.runner")


class Price(NamedTuple):
    """Millionths of a US dollar. A price that is not known is at `HIGH_RATES`."""

    micros: int
    is_known: bool


class _Query(NamedTuple):
    model: str
    api_url: str
    service_tier: str
    speed: str


class _Answer(NamedTuple):
    tiers: list[Rates]  # empty for a model without a price
    expires_at: float


class PriceList:
    """One agent's prices. A child process looks up each model's list prices, which are cached."""

    def __init__(self, table: PriceTable) -> None:
        self._own = {model.lower(): read_rates(prices) for model, prices in table.items()}
        self._answers: dict[_Query, _Answer] = {}
        self._reported: set[str] = set()
        self._lookup_lock = asyncio.Lock()

    async def price(self, usage: Usage) -> Price:
        """Return the price of one response. A model without one is logged, once."""
        name = _clean_name(usage.model)
        if tiers := await self._find_tiers(usage):
            self._reported.discard(name)  # an earlier lookup may have failed
            return Price(compute_micros(usage, tiers), is_known=True)
        if name not in self._reported and len(self._reported) < MODELS_MAX:
            self._reported.add(name)
            finding = _describe_missing_price(name)
            _log.warning("model_price_unknown", why=finding.text, hint=finding.hint)
        return Price(compute_micros(usage, [HIGH_RATES]), is_known=False)

    def list_warnings(self) -> list[Finding]:
        """Return the doctor's warning for each model that has had no price since the start."""
        return [_describe_missing_price(name) for name in sorted(self._reported)]

    async def _find_tiers(self, usage: Usage) -> list[Rates]:
        model = usage.model.lower()
        # A response often names the dated version of the model that was asked for.
        for name in (model, _DATE_SUFFIX.sub("", model)):
            if name in self._own:
                return [self._own[name]]
        if not model:
            return []
        texts = (model, usage.api_url, usage.service_tier, usage.speed)
        query = _Query(*(text[:NAME_MAX_CHARS] for text in texts))
        if not self._is_fresh(query):
            async with self._lookup_lock:
                if not self._is_fresh(query):
                    await self._refresh(query)
        return self._answers[query].tiers if query in self._answers else []

    def _is_fresh(self, query: _Query) -> bool:
        return query in self._answers and time.monotonic() < self._answers[query].expires_at

    async def _refresh(self, query: _Query) -> None:
        """A failed lookup keeps the earlier answer, and is repeated for the next response."""
        for _ in range(LOOKUP_ATTEMPTS):
            try:
                tiers = [Rates(*tier) for tier in json.loads(await _run_lookup(query))]
            except (OSError, ValueError) as error:
                _log.warning("price_lookup_failed", error=type(error).__name__)
                continue
            self._answers.pop(query, None)
            self._answers[query] = _Answer(tiers, time.monotonic() + RATES_TTL_S)
            if len(self._answers) > MODELS_MAX:
                del self._answers[next(iter(self._answers))]
            return


def _describe_missing_price(name: str) -> Finding:
    subject = f"the model {name}" if name else "a call that names no model"
    text = (
        f"{subject} has no price: under task_cost_max it counts at {_HIGH_PRICE_TEXT}, and "
        "otherwise its cost is unknown"
    )
    hint = (
        f'set prices."{name or "MODEL"}" = {{ input_mtok = USD, output_mtok = USD }}, and restart'
    )
    return warning(f"price of {name or 'a call'}", "model_price_unknown", text, hint)


def _clean_name(model: str) -> str:
    return re.sub(r"[^\w.:/@~+-]", "?", model[:NAME_MAX_CHARS], flags=re.ASCII)


async def _run_lookup(query: _Query) -> bytes:
    return await run_helper(f"{__package__}.lookup_main", json.dumps(query).encode())
