"""A response's price: list prices, the agent's table, and models without a price."""

import subprocess
import sys

import genai_prices
import pytest
from genai_prices.data import providers
from structlog.testing import capture_logs

from corral.runner.network.counting.usage import Usage
from corral.runner.python_command import build_python_command
from corral.runner.spending import prices
from corral.runner.spending.lookup_main import find_tiers, look_up
from corral.runner.spending.prices import PriceList
from corral.runner.spending.rates import Basis, Price, compute_micros

URLS = {
    "anthropic": "https://api.anthropic.com",
    "google": "https://generativelanguage.googleapis.com",
    "openai": "https://api.openai.com/v1",
}
GATEWAY = "http://127.0.0.1:4000/v1"
OPUS = Usage("claude-opus-5-5", URLS["anthropic"], input_tokens=50_000, output_tokens=5_000)


def price_in_process(usage):
    tiers = find_tiers(usage.model, usage.api_url, usage.service_tier, usage.speed)
    return compute_micros(usage, tiers) if tiers else None


@pytest.fixture
def lookups(monkeypatch):
    """The outputs of the coming lookups."""
    outputs = []

    async def run_lookup(_query):
        return outputs.pop(0)

    monkeypatch.setattr(prices, "_run_lookup", run_lookup)
    return outputs


@pytest.mark.suite("ci")
@pytest.mark.parametrize("context", [{}, {"service_tier": "priority"}, {"speed": "fast"}])
@pytest.mark.parametrize("input_tokens", [9_000, 200_000, 200_001, 900_000])
def test_every_model_costs_what_the_library_says(input_tokens, context):
    counts = {
        "input_tokens": input_tokens,
        "cache_read_tokens": 4_000,
        "cache_write_tokens": 3_000,
        "output_tokens": 700,
        "web_searches": 2,
    }
    compared = 0
    for provider in (one for one in providers if one.id in URLS):
        for model in provider.models:
            # Where the library has no rate for an hour, it takes that of five minutes.
            has_rate = provider.id == "anthropic" and model.id not in ("claude-2", "claude-v1")
            counts["cache_write_1h_tokens"] = 1_000 if has_rate else 0
            micros = price_in_process(Usage(model.id, URLS[provider.id], **counts, **context))
            if micros is not None and model.is_match(model.id):
                expected = genai_prices.calc_price(
                    genai_prices.Usage(**counts),
                    model.id,
                    provider_id=provider.id,
                    price_context=context,
                )
                assert micros == pytest.approx(float(expected.total_price) * 1e6, abs=1), model.id
                compared += 1
    assert compared > 100


@pytest.mark.parametrize(
    "model", ["claude-opus-5-5", "anthropic/claude-opus-5.5", "team/claude-opus-5-5"]
)
def test_a_model_behind_a_gateway_is_found_by_its_name(model):
    assert price_in_process(OPUS._replace(model=model, api_url=GATEWAY)) == 300_000


def test_contradictory_counts_never_lower_the_price():
    usage = OPUS._replace(input_tokens=0, cache_read_tokens=1_000_000, output_tokens=0)
    assert price_in_process(usage) == 200_000


@pytest.mark.suite("ci")
def test_the_library_stays_out_of_the_process_that_prices():
    code = f"""
import asyncio, sys
from corral.runner.spending.prices import PriceList, Usage
print(*asyncio.run(PriceList({{}}).price({OPUS!r})), "genai_prices" in sys.modules)
"""
    code = f"import sys; sys.path[:0] = {sys.path!r}\n{code}"
    assert (
        subprocess.check_output([sys.executable, "-c", code], text=True)
        == "300000 Basis.KNOWN False\n"
    )


def test_a_lookup_opens_no_socket():
    *command, code = build_python_command("corral.runner.spending.lookup_main")
    hook = "lambda event, _: event.startswith('socket.') and os._exit(1)"
    code = f"import os, sys; sys.addaudithook({hook}); {code}"
    query = '["gpt-6.3-astra", "https://api.openai.com/v1", "priority", ""]'
    assert subprocess.check_output([*command, code], input=query, text=True).startswith("[[[")


@pytest.mark.parametrize("model", ["claude-opus-5-5", "Claude-Opus-5-5-20260901"])
@pytest.mark.parametrize(
    ("entry", "micros"),
    [
        ({"input_mtok": 0, "output_mtok": 0}, 0),
        ({"input_mtok": 1, "output_mtok": 2, "cache_read_mtok": None}, 60_000),
        ({"input_mtok": 1, "output_mtok": 2, "cache_read_mtok": 0}, 20_000),
    ],
)
async def test_the_table_replaces_a_list_price(model, entry, micros):
    usage = OPUS._replace(model=model, cache_read_tokens=40_000, web_searches=1)
    assert await PriceList({"claude-opus-5-5": entry}).price(usage) == Price(micros, Basis.KNOWN)


async def test_a_model_without_a_price_gets_the_high_one_and_is_logged_once(lookups):
    assert look_up("house-model", GATEWAY, "", "") == ([], "")
    lookups.append(b'[[], ""]')
    price_list = PriceList({})
    with capture_logs() as logged:
        for _ in range(2):
            price = await price_list.price(OPUS._replace(model="house-model"))
            assert price == Price(2_250_000, Basis.NONE)
    [entry] = logged
    [finding] = price_list.list_warnings()
    assert (finding.text, finding.hint) == (entry["why"], entry["hint"])
    assert 'prices."house-model"' in finding.hint
    assert "neither the default cap nor the default daily limit" in finding.text
    assert "$30 for a million input tokens and $150" in finding.text


async def test_a_failed_lookup_is_not_remembered_and_keeps_the_earlier_rates(lookups, monkeypatch):
    monkeypatch.setattr(prices, "RATES_TTL_S", 0)
    price_list = PriceList({})
    lookups += [b"", b"", b'[[[1, 2, 0, 0, 0]], ""]', b"", b""]
    assert (await price_list.price(OPUS)).basis is Basis.NONE
    assert await price_list.price(OPUS) == Price(60_000, Basis.KNOWN)
    assert await price_list.price(OPUS) == Price(60_000, Basis.KNOWN)
    assert not lookups
    assert price_list.list_warnings() == []
