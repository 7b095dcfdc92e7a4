"""What calls of each documented shape cost, from the proxy to the task's total."""

import json

import pytest

from corral.cowboy.cost_settings import ModelPrice
from corral.runner.network.counting.files import Entry, encode_entry, parse_entries
from corral.runner.network.counting.usage import Usage
from corral.runner.spending import prices
from corral.runner.spending.lookup_main import look_up
from corral.runner.spending.prices import PriceList
from corral.runner.spending.rates import Basis, Price
from tests.harness.counting import serve_in_process
from tests.unit.runner.test_counting import DONE, encode
from tests.unit.runner.test_counting import bench as bench  # noqa: PLC0414

OPUS = "claude-opus-5-5"  # 4 and 20 USD for a million tokens
FABLE = "claude-fable-5"  # 10 and 50
TOKENS = {"input_tokens": 1000, "output_tokens": 100}
CHAT_TOKENS = {"prompt_tokens": 1000, "completion_tokens": 100}
OWN = {"input_mtok": 1, "output_mtok": 10}


@pytest.fixture(autouse=True)
def _look_up_in_process(monkeypatch):
    async def run_lookup(query):
        return json.dumps(look_up(*query)).encode()

    monkeypatch.setattr(prices, "_run_lookup", run_lookup)


@pytest.fixture
def count(bench):
    async def count(*events, path="/v1/messages", table=None, model=FABLE):
        """One event is a JSON response. The user has set a cap."""
        bench.chunks = encode(*events) if len(events) > 1 else [json.dumps(events[0]).encode()]
        bench.price = PriceList(table or {}).price
        meter = await bench.start(cap=10**9)
        async with serve_in_process(bench.origin, meter.spec) as url:
            status, _ = await bench.call(url, path, data=json.dumps({"model": model}))
        assert status == 200
        return await meter.settle()

    return count


@pytest.mark.parametrize(
    ("stated", "micros"),
    [
        ({"cost": 0.5}, 500_000),
        ({"cost": 0.001}, 1000),
        ({"cost": 0}, 0),
        ({"cost": 0.5, "cost_details": {"upstream_inference_cost": 0.5}}, 500_000),
        ({"cost": 0.5, "is_byok": False, "cost_details": {"upstream_inference_cost": 1}}, 500_000),
        (
            {"cost": 0.05, "is_byok": True, "cost_details": {"upstream_inference_cost": 1}},
            1_050_000,
        ),
        ({"cost": 0, "cost_details": {"upstream_inference_cost": 1}}, 1_000_000),
        ({"cost": 0.0003, "is_byok": True}, 6300),
        ({"cost": {"total_cost": 0.25}}, 250_000),
        ({"cost_in_usd_ticks": 2_500_000_000}, 250_000),
        ({"cost": 3, "currency": "CNY"}, 6000),
        *[({"cost": bad}, 6000) for bad in (-1, "0", None, False, float("nan"), 10**400)],
    ],
)
async def test_a_stated_cost_in_usd_counts(count, stated, micros):
    usage = {"model": OPUS, "choices": [], "usage": CHAT_TOKENS | stated}
    total = await count({"choices": [{"delta": {"content": "Hi"}}]}, usage)
    assert (total.micros, total.billed_micros, total.is_guess) == (micros, micros, False)


@pytest.mark.parametrize(("table", "micros"), [({}, 500_000), ({"house": OWN}, 2000)])
async def test_only_the_users_prices_replace_a_stated_cost(count, table, micros):
    total = await count({"model": "house", "usage": CHAT_TOKENS | {"cost": 0.5}}, table=table)
    assert (total.micros, total.is_guess) == (micros, False)


@pytest.mark.parametrize("model", [OPUS, "house"])
async def test_a_stated_cost_counts_if_its_chunk_has_no_finish_reason(bench, model):
    text = {"model": model, "choices": [{"delta": {"content": "Hi"}, "finish_reason": "stop"}]}
    usage = {"model": model, "choices": [{"delta": {}}], "usage": CHAT_TOKENS | {"cost": 0.001}}
    bench.chunks = [*encode(text, usage), DONE]
    bench.price = PriceList({}).price
    meter = await bench.start()
    async with serve_in_process(bench.origin, meter.spec) as url:
        await bench.call(url, "/v1/chat/completions")
    total = await meter.settle()
    assert (total.micros, total.is_known) == (1000, True)


async def test_a_cost_in_a_streams_first_event_is_not_its_total(count):
    start = {"type": "message_start", "message": {"model": OPUS, "usage": TOKENS | {"cost": 0}}}
    assert (await count(start, {"type": "message_delta", "usage": TOKENS})).micros == 6000


@pytest.mark.parametrize(
    ("model", "relative"),
    [
        ("claude-opus-6", "claude-opus-5"),  # not 4.1, which costs three times as much
        ("anthropic/claude-sonnet-7.5", "claude-sonnet-5"),
        ("us.anthropic.claude-haiku-8-20280101-v1:0", "claude-haiku-5-5"),
        ("gpt-7.1-astra", "gpt-6-astra"),
        ("gpt-8-luna", "gpt-6-luna"),
        ("gpt-9-nova", "gpt-6-astra"),
        ("gemini-7-flash-lite-preview", "gemini-3.5-flash-lite"),
        ("house-model", ""),
        ("my-opus", ""),
    ],
)
def test_a_newer_model_has_the_dearest_current_price_of_its_family(model, relative):
    tiers, found = look_up(model, "http://127.0.0.1:4000/v1", "", "")
    assert found == relative
    assert tiers == (look_up(relative, "", "", "")[0] if relative else [])


async def test_the_doctors_hint_gives_a_newer_model_its_right_price():
    step = Usage(
        "claude-opus-6",
        input_tokens=102_000,
        cache_read_tokens=100_000,
        cache_write_tokens=2000,
        output_tokens=800,
    )
    price_list = PriceList({})
    assert await price_list.price(step) == Price(82_500, Basis.GUESS)
    (finding,) = price_list.list_warnings()
    assert "is a guess: it counts like claude-opus-5" in finding.text
    rates = {
        "input_mtok": 4,
        "output_mtok": 20,
        "cache_read_mtok": 0.2,
        "cache_write_mtok": 5,
        "cache_write_1h_mtok": 8,
        "web_searches_kcount": 10,
    }
    assert ", ".join(f"{key} = USD" for key in rates) in finding.hint
    corrected = PriceList({step.model: ModelPrice(**rates).model_dump()})
    assert await corrected.price(step) == Price(46_000, Basis.KNOWN)
    assert (await corrected.price(step._replace(web_searches=2))).micros == 66_000


@pytest.mark.parametrize(
    ("model", "table", "micros"),
    [
        ("anthropic/claude-opus-5.5", {}, 8000),
        ("m", {"m": OWN | {"cache_write_mtok": 1.25}}, 2000),
        ("m", {"m": OWN | {"cache_write_1h_mtok": 3}}, 3000),
    ],
)
async def test_a_cache_write_for_an_hour_costs_twice_the_input(count, model, table, micros):
    usage = {
        "cache_creation_input_tokens": 1000,
        "cache_creation": {"ephemeral_1h_input_tokens": 1000},
    }
    assert (await count({"model": model, "usage": usage}, table=table)).micros == micros


def step(kind, model=None):
    return {"type": kind, "cache_read_input_tokens": 0, **TOKENS, "model": model}


@pytest.mark.parametrize(
    ("steps", "answers", "micros"),
    [
        ([step("message", OPUS)], 1, 6000),
        ([step("compaction"), step("message")], 1, 12_000),
        ([step("message"), step("advisor_message", FABLE), step("message")], 2, 27_000),
        ([step("fallback_message", OPUS)], 1, 6000),
        ([step("message", FABLE), step("fallback_message", OPUS)], 1, 21_000),
        ([step("message"), step("fallback_message", OPUS)], 1, 21_000),
        (
            [step("message", FABLE), step("message", OPUS), step("fallback_message", OPUS)],
            2,
            27_000,
        ),
    ],
)
async def test_each_attempt_counts_once_at_its_own_price(count, steps, answers, micros):
    usage = {name: answers * tokens for name, tokens in TOKENS.items()} | {"iterations": steps}
    assert (await count({"type": "message", "model": OPUS, "usage": usage})).micros == micros


@pytest.mark.parametrize(("stated", "micros"), [({}, 21_000), ({"cost": 0.5}, 500_000)])
async def test_a_stream_that_begins_with_a_declining_model(count, stated, micros):
    begun = {"model": FABLE, "usage": {"input_tokens": 1, "cache_read_input_tokens": 9000}}
    usage = TOKENS | {"iterations": [step("message", FABLE), step("fallback_message", OPUS)]}
    total = await count(
        {"type": "message_start", "message": begun},
        {"type": "message_delta", "usage": usage | stated},
    )
    assert total.micros == micros


@pytest.mark.parametrize("has_count", [True, False])
@pytest.mark.parametrize(
    ("model", "micros"), [("gemini-3.1-pro-preview", 30_000), ("gemini-2.5-flash", 35_300)]
)
async def test_geminis_searches_cost_their_fee(count, model, micros, has_count):
    counted = {"modelVersion": model, "usageMetadata": {"promptTokenCount": 1000}}
    searched = {"candidates": [{"groundingMetadata": {"webSearchQueries": ["a", "b", "a", ""]}}]}
    end = {"candidates": [{"finishReason": "STOP"}], **counted}
    total = await count(searched | counted if has_count else searched, counted, end)
    assert total.micros == micros


@pytest.mark.parametrize(
    ("path", "model", "micros", "is_guess"),
    [
        ("/v1/alpha/search", "gpt-6.3-astra", 10_000, False),
        ("/v1/alpha/search", "unheard-of", 10_000, False),
        ("/v1/alpha/search", "house", 2000, False),
        ("/v1/images/generations", "gpt-image-2", 250_000, True),
        ("/v1/audio/speech", "tts-1", 10_000, True),
        ("/v1/openai/deployments/voice/audio/speech", "tts-1", 10_000, True),
        ("/v1/api/event_logging/v2/batch", "", 0, False),
    ],
)
async def test_a_cap_admits_a_call_without_tokens_at_a_flat_price(
    count, path, model, micros, is_guess
):
    table = {"house": OWN | {"web_searches_kcount": 2}}
    total = await count({"output": "x" * 40_000}, path=path, model=model, table=table)
    assert (total.micros, total.is_guess) == (micros, is_guess)


async def test_a_search_that_is_cut_off_costs_its_fee(bench):
    meter = await bench.start()
    (journal,) = bench.folder.glob("*.calls")
    journal.write_bytes(encode_entry(Entry("call", is_final=False, usage=Usage(fee_micros=10_000))))
    assert (await meter.settle()).micros == 10_000


def test_release_0_11_reads_the_tokens_of_an_entry_with_a_stated_cost():
    entry = Entry("call", is_final=True, usage=Usage("m", input_tokens=5, stated_micros=0))
    journal = encode_entry(entry)
    assert list(parse_entries(journal)) == [entry]
    assert json.loads(journal.splitlines()[-1]) == ["call", True, {"model": "m", "input_tokens": 5}]
