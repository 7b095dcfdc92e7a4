"""Price a response's usage.

The first that exists applies: the agent's `prices` table, the cost that the response states, the
model's list price, the list price of its family, and a high price.
"""

import asyncio
import json
import re
import time
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from corral.core import logs
from corral.core.diagnosis.findings import Finding, warning
from corral.runner.helpers import run_helper
from corral.runner.network.counting.usage import Usage
from corral.runner.protocol.plan import PriceTable
from corral.runner.spending.rates import (
    MICROS_PER_USD,
    Basis,
    Price,
    Rates,
    compute_micros,
    read_rates,
)

HIGH_RATES: Final = Rates(
    input=30, output=150, cache_read=3, cache_write=37.5, cache_write_1h=60, web_search_usd=0.025
)
_HIGH_PRICE_TEXT: Final = (
    f"${HIGH_RATES.input:g} for a million input tokens and ${HIGH_RATES.output:g} for a million "
    "output tokens"
)
_HINTED_RATES: Final = (
    "input_mtok",
    "output_mtok",
    "cache_read_mtok",
    "cache_write_mtok",
    "cache_write_1h_mtok",
    "web_searches_kcount",
)
RATES_TTL_S: Final = 900  # some prices change with the date or the time of day
LOOKUP_ATTEMPTS: Final = 2
MODELS_MAX: Final = 256
NAME_MAX_CHARS: Final = 200  # the agent chooses it
_DATE_SUFFIX: Final = re.compile(r"[-@]\d{4}-?\d\d-?\d\d$")

_log = logs.get("cowboy.runner")


class _Query(NamedTuple):
    model: str
    api_url: str
    service_tier: str
    speed: str


class _Answer(NamedTuple):
    tiers: Sequence[Rates] = ()  # empty for a model without a price or a family
    relative: str = ""  # the model of its family whose rates these are
    expires_at: float = 0


class PriceList:
    """One agent's prices. A child process looks up each model's list prices, which are cached."""

    def __init__(self, table: PriceTable) -> None:
        self._own = {model.lower(): prices for model, prices in table.items()}
        self._answers: dict[_Query, _Answer] = {}
        self._warnings: dict[str, Finding] = {}
        self._lookup_lock = asyncio.Lock()

    async def price(self, usage: Usage) -> Price:
        """Return the price of one attempt. A model without one is logged, once."""
        own = self._find_own(usage.model.lower())
        if not usage.has_tokens and usage.stated_micros is None:
            return _price_flat(usage, own or {})
        if own is not None and usage.has_tokens:
            micros = compute_micros(usage._replace(fee_micros=0), [read_rates(own)])
            return Price(micros, Basis.KNOWN)
        if usage.stated_micros is not None:
            return Price(usage.stated_micros, Basis.KNOWN)
        answer = await self._look_up(usage)
        self._update_warning(_clean_name(usage.model), answer)
        if not answer.tiers:
            return Price(compute_micros(usage, [HIGH_RATES]), Basis.NONE)
        basis = Basis.GUESS if answer.relative else Basis.KNOWN
        return Price(compute_micros(usage, answer.tiers), basis)

    def list_warnings(self) -> list[Finding]:
        """Return the doctor's warning for each model that has had no price since the start."""
        return [self._warnings[name] for name in sorted(self._warnings)]

    def _update_warning(self, name: str, answer: _Answer) -> None:
        if answer.tiers and not answer.relative:
            self._warnings.pop(name, None)  # an earlier lookup may have failed
            return
        finding = _describe_missing_price(name, answer.relative)
        has_room = name in self._warnings or len(self._warnings) < MODELS_MAX
        if has_room and finding != self._warnings.get(name):
            self._warnings[name] = finding
            _log.warning("model_price_unknown", why=finding.text, hint=finding.hint)

    def _find_own(self, model: str) -> Mapping[str, float | None] | None:
        """A response often names the dated version of the model that was asked for."""
        return self._own.get(model) or self._own.get(_DATE_SUFFIX.sub("", model))

    async def _look_up(self, usage: Usage) -> _Answer:
        if not usage.model:
            return _Answer()
        texts = (usage.model.lower(), usage.api_url, usage.service_tier, usage.speed)
        query = _Query(*(text[:NAME_MAX_CHARS] for text in texts))
        if not self._is_fresh(query):
            async with self._lookup_lock:
                if not self._is_fresh(query):
                    await self._refresh(query)
        return self._answers.get(query, _Answer())

    def _is_fresh(self, query: _Query) -> bool:
        return query in self._answers and time.monotonic() < self._answers[query].expires_at

    async def _refresh(self, query: _Query) -> None:
        """A failed lookup keeps the earlier answer, and is repeated for the next response."""
        for _ in range(LOOKUP_ATTEMPTS):
            try:
                listed, relative = json.loads(await _run_lookup(query))
            except (OSError, ValueError) as error:
                _log.warning("price_lookup_failed", error=type(error).__name__)
                continue
            self._answers.pop(query, None)
            tiers = [Rates(*tier) for tier in listed]
            self._answers[query] = _Answer(tiers, relative, time.monotonic() + RATES_TTL_S)
            if len(self._answers) > MODELS_MAX:
                del self._answers[next(iter(self._answers))]
            return


def _price_flat(usage: Usage, own: Mapping[str, float | None]) -> Price:
    """Price a call without tokens: at the user's fee for its kind, or else at the proxy's."""
    usd_per_thousand = own.get("web_searches_kcount" if usage.web_searches else "requests_kcount")
    if usd_per_thousand is not None:
        return Price(round(usd_per_thousand / 1000 * MICROS_PER_USD), Basis.KNOWN)
    return Price(usage.fee_micros, Basis.GUESS if usage.is_estimate else Basis.KNOWN)


def _describe_missing_price(name: str, relative: str) -> Finding:
    subject = f"the model {name}" if name else "a call that names no model"
    if relative:
        text = f"{subject} has no price, so its cost is a guess: it counts like {relative}"
    else:
        text = (
            f"{subject} has no price, so it counts against neither the default cap nor the default "
            f"daily limit; under a task_cost_max of your own, it counts at {_HIGH_PRICE_TEXT}"
        )
    rates = ", ".join(f"{key} = USD" for key in _HINTED_RATES)
    hint = f'set prices."{name or "MODEL"}" = {{ {rates} }}, and restart'
    return warning(f"price of {name or 'a call'}", "model_price_unknown", text, hint)


def _clean_name(model: str) -> str:
    return re.sub(r"[^\w.:/@~+-]", "?", model[:NAME_MAX_CHARS], flags=re.ASCII)


async def _run_lookup(query: _Query) -> bytes:
    return await run_helper(f"{__package__}.lookup_main", json.dumps(query).encode())
