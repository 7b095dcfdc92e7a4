"""The proxy counts model calls, and the runner's meter turns them into a task's total."""

import asyncio
import gzip
import json
import os
import signal
import sys
import time

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from corral.core import crashpoints
from corral.local.servers.wait import until_true
from corral.runner.network.counting import counter, responses
from corral.runner.network.counting.requests import MEDIUM_TOKENS, ModelRequest
from corral.runner.network.counting.usage import Usage
from corral.runner.spending.meter import RETENTION_S, Tallies
from corral.runner.spending.rates import Basis, Price
from corral.runner.spending.tally import Terms
from tests.harness.counting import serve_in_process, start_armed

TEXT = "word " * 8


def encode(*events):
    return [f"data: {json.dumps(event)}\n\n".encode() for event in events]


CACHE = {"cache_read_input_tokens": 600, "cache_creation_input_tokens": 300}
STARTED = {"input_tokens": 100, **CACHE, "cache_creation": {"ephemeral_1h_input_tokens": 200}}
ANTHROPIC = encode(
    {"type": "message_start", "message": {"model": "m", "usage": {**STARTED, "output_tokens": 1}}},
    *[{"type": "content_block_delta", "delta": {"type": "text_delta", "text": TEXT}}] * 100,
    {"type": "message_delta", "usage": {"input_tokens": None, "output_tokens": 2000}},
    {"type": "message_stop"},
)
DECOY = {"usage": {"input_tokens": 1, "output_tokens": 1}, "error": {"type": "string"}}
COMPLETED = {
    "model": "m",
    "service_tier": "priority",
    "output": [{"type": "web_search_call"}],
    "usage": {
        "input_tokens": 1000,
        "input_tokens_details": {"cached_tokens": 600},
        "output_tokens": 2000,
    },
}
RESPONSES = encode(
    {"type": "response.created", "response": {"model": "m", "tools": [DECOY], "usage": None}},
    *[{"type": "response.output_text.delta", "delta": TEXT}] * 100,
    {"type": "response.completed", "response": COMPLETED},
)
CHAT_USAGE = {"prompt_tokens": 1000, "completion_tokens": 1500, "total_tokens": 3000}
CHAT_TEXT = encode({"model": "m", "choices": [{"delta": {"content": TEXT}}], "usage": None}) * 100
DONE = b"data: [DONE]\n\n"
CHAT = [*CHAT_TEXT, *encode({"model": "m", "choices": [], "usage": CHAT_USAGE}), DONE]
GEMINI_PART = {
    "candidates": [{"content": {"parts": [{"text": TEXT}]}}],
    "usageMetadata": {"promptTokenCount": 1000},
    "modelVersion": "m",
}
GEMINI_END = {
    "candidates": [{"finishReason": "STOP"}],
    "usageMetadata": {
        "promptTokenCount": 1000,
        "candidatesTokenCount": 1500,
        "thoughtsTokenCount": 500,
    },
    "modelVersion": "m",
}
GEMINI = encode(*[GEMINI_PART] * 100, GEMINI_END)
PLAIN = Usage("m", input_tokens=1000, output_tokens=2000)
CACHED = PLAIN._replace(cache_read_tokens=600)
OF_ANTHROPIC = CACHED._replace(cache_write_tokens=300, cache_write_1h_tokens=200)
OF_RESPONSES = CACHED._replace(service_tier="priority", web_searches=1)
LONG = "x" * 2 * responses.LINE_MAX_BYTES
CALL_MICROS = 3000
DEFAULT = Terms(10**6, is_billed=True)
REQUEST = json.dumps({"tools": [{"model": "decoy"}], "model": "asked", "input": "x" * 3950})


class Bench:
    """A model's server, and tallies in which every token costs one micro."""

    def __init__(self, folder):
        self.folder = folder
        self.chunks = ANTHROPIC
        self.status = 200
        self.holds = False  # the response stays open after its chunks
        self.served = 0
        self.priced = []
        self.changes = []
        self.may_price = asyncio.Event()
        self.may_price.set()
        self.meters = []

    async def respond(self, request):
        await request.read()
        self.served += 1
        response = web.StreamResponse(status=self.status)
        if self.chunks:
            await response.prepare(request)
        for chunk in self.chunks:
            await response.write(chunk)
            await asyncio.sleep(0)
        if self.holds:
            await asyncio.Event().wait()
        return response

    async def price(self, usage):
        await self.may_price.wait()
        self.priced.append(usage._replace(api_url=""))
        basis = {"new": Basis.NONE, "newer": Basis.GUESS}.get(usage.model, Basis.KNOWN)
        return Price(usage.input_tokens + usage.output_tokens + usage.fee_micros, basis)

    def load(self, cap=None):
        """`cap` is the user's own, or else whole `Terms`."""
        terms = cap if isinstance(cap, Terms) else Terms(cap, bool(cap), is_billed=True)
        return Tallies(self.folder, self.price, terms)

    async def start(self, cap=None, task="task", grant=""):
        meter = self.load(cap).open_meter(lambda *change: self.changes.append(change))
        self.meters.append(meter)
        await meter.start(task, grant=grant)
        return meter

    async def call(self, url, path="/v1/messages", method="POST", data=REQUEST, **options):
        async with self.http.request(method, url + path, data=data, **options) as response:
            return response.status, await response.read()

    async def hang_up(self, url):
        """Read all that the server sends, but not the end of the response."""
        self.holds = True
        async with self.http.post(f"{url}/v1/messages", data=REQUEST) as response:
            await response.content.readexactly(sum(map(len, self.chunks)))
            response.close()


@pytest.fixture
async def bench(tmp_path, blockbuster, clock):
    blockbuster.deactivate()
    clock.skip_waits(counter, 2)  # before a refusal
    made = Bench(tmp_path / "spending")
    async with RawTestServer(made.respond) as server, aiohttp.ClientSession() as made.http:
        made.origin = f"http://127.0.0.1:{server.port}"
        yield made
    for meter in made.meters:
        await meter.settle()
        meter.close()


async def until(condition):
    await until_true(condition, 20, "the proxy or the meter")


WHOLE = {
    "anthropic": (ANTHROPIC, OF_ANTHROPIC),
    "responses": (RESPONSES, OF_RESPONSES),
    "chat": (CHAT, PLAIN),
    "gemini": (GEMINI, PLAIN),
    "json": ([json.dumps({"content": [DECOY], **COMPLETED}, indent=1).encode()], OF_RESPONSES),
    "list": ([json.dumps([GEMINI_PART, GEMINI_END]).encode()], PLAIN),
}


@pytest.mark.parametrize("name", WHOLE)
@pytest.mark.parametrize("size", [1, 97, 10**6])
def test_usage_is_read_wherever_the_chunks_end(name, size):
    chunks, usage = WHOLE[name]
    data = b"".join(chunks).replace(b"\n", b"\r\n")
    reader = responses.ResponseReader()
    finals = [reader.feed(data[at : at + size]) for at in range(0, len(data), size)]
    assert any(finals)
    assert reader.report.usage == usage


@pytest.mark.parametrize("name", WHOLE)
async def test_a_response_is_unchanged_and_counted_once_although_the_agent_hangs_up(bench, name):
    bench.chunks, usage = WHOLE[name]
    meter = await bench.start()
    async with serve_in_process(bench.origin, meter.spec) as url:
        assert await bench.call(url) == (200, b"".join(bench.chunks))
        await bench.hang_up(url)
        assert (await meter.settle()).micros == 2 * CALL_MICROS
    assert bench.priced == [usage, usage]
    assert bench.changes[-1] == ("task", meter.total)


@pytest.mark.parametrize("prefix", ["data: ", ""])
async def test_usage_is_found_after_a_very_long_content(bench, prefix):
    bench.chunks = [
        f"{prefix}{json.dumps({'model': 'm', 'text': LONG, 'usage': CHAT_USAGE})}\n\n".encode()
    ]
    meter = await bench.start()
    async with serve_in_process(bench.origin, meter.spec) as url:
        await bench.call(url)
    await meter.settle()
    assert bench.priced == [PLAIN]


@pytest.mark.parametrize("chunks", [ANTHROPIC[:-2], RESPONSES[:-1], CHAT_TEXT, GEMINI[:-1]])
async def test_a_response_that_is_cut_off_is_estimated_from_its_text(bench, chunks):
    bench.chunks = chunks
    meter = await bench.start()
    async with serve_in_process(bench.origin, meter.spec) as url:
        await bench.hang_up(url)
        await until(lambda: bench.priced)
    (usage,) = bench.priced
    assert (usage.model, usage.is_estimate) == ("m", True)
    assert usage.input_tokens == pytest.approx(1000, rel=0.02)
    assert usage.output_tokens == pytest.approx(1000, rel=0.1)


def test_an_image_is_not_estimated_as_text():
    image = "QUJD" * 500_000
    body = json.dumps([{"data": image}, {"image_url": f"data:image/png;base64,{image}"}]).encode()
    request = ModelRequest("POST", "/v1/messages", body, len(body))
    assert request.estimate_tokens() == pytest.approx(2 * MEDIUM_TOKENS, rel=0.01)


def test_anthropics_own_compaction_and_fast_mode_are_reported():
    steps = [
        {"type": kind, "input_tokens": 500, "output_tokens": 1000}
        for kind in ("compaction", "message")
    ]
    usage = steps[1] | {"iterations": steps, "speed": "fast"}
    reader = responses.ResponseReader()
    assert reader.feed(json.dumps({"type": "message", "model": "m", "usage": usage}).encode())
    step = Usage("m", input_tokens=500, output_tokens=1000)
    assert reader.report.usage == step._replace(speed="fast")
    assert reader.report.other_attempts == [step]


async def test_a_stream_without_usage_is_not_free(bench):
    bench.chunks = [*CHAT_TEXT, DONE]
    meter = await bench.start()
    async with serve_in_process(bench.origin, meter.spec) as url:
        await bench.call(url, "/v1/chat/completions")
    assert (await meter.settle()).micros == pytest.approx(2000, rel=0.05)


async def test_hanging_up_before_the_response_costs_the_input_of_the_requested_model(bench):
    bench.chunks = []
    bench.holds = True
    meter = await bench.start()
    async with serve_in_process(bench.origin, meter.spec) as url:
        calling = asyncio.create_task(bench.call(url))
        await until(lambda: bench.served)
        calling.cancel()
        await until(lambda: bench.priced)
    assert bench.priced == [Usage("asked", input_tokens=1003, is_estimate=True)]


@pytest.mark.parametrize(
    ("path", "options"),
    [
        ("/v1/elsewhere", {}),
        ("/v1/messages/count_tokens", {}),
        ("/v1/messages", {"method": "PUT", "headers": {"Accept-Encoding": "zstd"}}),
        ("/v1/messages", {"data": gzip.compress(b"{}"), "headers": {"Content-Encoding": "gzip"}}),
        ("/v1/messages", {"expect100": True, "chunked": True}),
    ],
)
async def test_reported_usage_counts_whatever_the_request_looks_like(bench, path, options):
    meter = await bench.start()
    async with serve_in_process(bench.origin, meter.spec) as url:
        assert (await bench.call(url, path, **options))[0] == 200
    assert (await meter.settle()).micros == CALL_MICROS


@pytest.mark.parametrize(
    ("method", "path", "status", "chunks"),
    [
        ("POST", "/v1/messages", 529, [b"overloaded"]),
        ("POST", "/v1/messages", 200, encode({"type": "error", "error": {"type": "overloaded"}})),
        ("POST", "/v1/messages/count_tokens", 200, [b'{"input_tokens": 5}']),
        ("POST", "/v1/models/m:countTokens", 200, [b'{"totalTokens": 5}']),
        ("GET", "/v1/responses/1", 200, [json.dumps(COMPLETED).encode()]),
    ],
)
async def test_errors_and_free_calls_stop_nothing(bench, method, path, status, chunks):
    bench.status = status
    bench.chunks = chunks
    meter = await bench.start(cap=1)
    async with serve_in_process(bench.origin, meter.spec) as url:
        for _ in range(3):
            assert (await bench.call(url, path, method))[0] == status
    assert (await meter.settle()).micros == 0
    assert not bench.changes


async def test_an_unreachable_server_costs_nothing(bench, unused_tcp_port):
    meter = await bench.start(cap=1)
    async with serve_in_process(f"http://127.0.0.1:{unused_tcp_port}", meter.spec) as url:
        assert (await bench.call(url))[0] == 502
    assert (await meter.settle()).micros == 0


@pytest.mark.parametrize(
    ("path", "options", "reason"),
    [
        ("/v1/messages/batches", {}, b"does not report its usage"),
        ("/v1/batches;/messages", {}, b"does not report its usage"),
        ("/v1/batches;/count_tokens", {}, b"does not report its usage"),
        ("/v1/responses", {"data": '{"backgroun\\u0064": true}'}, b"a background response"),
        ("/v1/fine_tuning/jobs", {}, b"any amount"),
        ("/v1/videos", {}, b"any amount"),
        ("/v1/models/m:batchGenerateContent", {}, b"any amount"),
        (
            "/v1/responses",
            {"data": gzip.compress(b"{}"), "headers": {"Content-Encoding": "gzip"}},
            b"compressed",
        ),
    ],
)
async def test_only_the_users_cap_refuses_what_could_cost_any_amount(bench, path, options, reason):
    capped = await bench.start(cap=10**6)
    async with serve_in_process(bench.origin, capped.spec) as url:
        status, text = await bench.call(url, path, **options)
        assert (status, bench.served) == (402, 0)
        assert reason in text
        assert (await bench.call(url))[0] == 200
    others = [(await bench.start(cap)).spec for cap in (None, DEFAULT)]
    for spec in (*others, None):  # the last is a terminal's
        async with serve_in_process(bench.origin, spec) as url:
            assert (await bench.call(url, path, **options))[0] == 200


async def count_calls(bench, url):
    for count in range(20):
        status, text = await bench.call(url)
        if status != 200:
            assert (status, b"task_cost_max" in text) == (402, True)
            return count
    raise AssertionError("no call was refused")


async def test_a_cap_refuses_until_a_new_grant_or_task(bench):
    meter = await bench.start(cap=10_000)
    async with serve_in_process(bench.origin, meter.spec) as url:
        assert await count_calls(bench, url) == 4
        assert bench.changes[-1][1].is_at_cap
        assert (await meter.start("task")).must_stop
        for calls in (4, 0):
            await meter.start("task", grant="retry")
            assert await count_calls(bench, url) == calls
        assert (meter.total.micros, meter.total.limit_micros) == (24_000, 22_000)
        await meter.start("next")
        assert await count_calls(bench, url) == 4
    assert (await bench.load(10_000).read_total("task")).limit_micros == 22_000


async def test_the_default_cap_refuses_at_the_same_call(bench):
    meter = await bench.start(DEFAULT._replace(cap_micros=10_000))
    async with serve_in_process(bench.origin, meter.spec) as url:
        assert await count_calls(bench, url) == 4


async def test_a_slow_runner_lets_at_most_two_responses_go_unpriced(bench, monkeypatch):
    meter = await bench.start(cap=10**6)
    async with serve_in_process(bench.origin, meter.spec) as url:
        await bench.call(url)
        await meter.settle()
        bench.may_price.clear()
        monkeypatch.setattr(counter, "PRICE_WAIT_S", 0.05)
        assert [(await bench.call(url))[0] for _ in range(3)] == [200, 200, 402]
        bench.may_price.set()
        await meter.settle()
        assert (await bench.call(url))[0] == 200


@pytest.mark.parametrize(("cap", "status"), [(10**6, 402), (DEFAULT, 200), (None, 200)])
async def test_a_dead_runner_stops_calls_only_under_the_users_cap(bench, cap, status):
    meter = await bench.start(cap)
    files = {path: path.is_fifo() or path.read_bytes() for path in bench.folder.iterdir()}
    meter.close()
    for path, content in files.items():  # as a kill leaves them
        os.mkfifo(path) if content is True else path.write_bytes(content)
    async with serve_in_process(bench.origin, meter.spec) as url:
        assert (await bench.call(url))[0] == status
    assert (await bench.load().read_total("task")).micros == (0 if status == 402 else CALL_MICROS)


@pytest.mark.parametrize(("cap", "status"), [(10**6, 402), (DEFAULT, 200), (None, 200)])
async def test_a_count_that_cannot_be_stored_stops_a_task_only_under_the_users_cap(
    bench, cap, status
):
    meter = await bench.start(cap)
    (journal,) = bench.folder.glob("*.calls")
    journal.unlink()
    journal.symlink_to("missing/journal")
    async with serve_in_process(bench.origin, meter.spec) as url:
        assert (await bench.call(url))[0] == status
        await until(lambda: bench.changes)
        assert "cannot be stored (No such file" in meter.total.problem
        assert (meter.total.must_stop, meter.total.is_known) == (status == 402,) * 2
        journal.unlink()
        assert not (await meter.start("task")).must_stop
        assert (await bench.call(url))[0] == 200


@pytest.mark.parametrize(
    ("model", "cap", "micros", "billed", "is_known"),
    [
        ("new", 10**6, CALL_MICROS, 0, True),
        ("new", DEFAULT, 0, 0, False),
        ("new", None, 0, 0, False),
        ("newer", DEFAULT, CALL_MICROS, CALL_MICROS, True),
        ("newer", Terms(), CALL_MICROS, 0, True),  # a subscription
    ],
)
async def test_the_high_price_counts_only_against_the_users_cap(
    bench, model, cap, micros, billed, is_known
):
    bench.chunks = encode({"model": model, "usage": CHAT_USAGE})
    meter = await bench.start(cap)
    async with serve_in_process(bench.origin, meter.spec) as url:
        await bench.call(url)
    total = await meter.settle()
    assert (total.micros, total.billed_micros, total.is_known) == (micros, billed, is_known)
    assert total.is_guess == bool(micros)
    assert await bench.load(cap).read_total("task") == total


async def test_a_call_that_outlives_its_task_is_charged_to_it(bench):
    bench.chunks = ANTHROPIC[:-2]
    bench.holds = True
    meter = await bench.start()
    async with serve_in_process(bench.origin, meter.spec) as url:
        async with bench.http.post(f"{url}/v1/messages", data=REQUEST) as response:
            await meter.start("next")
            assert (await meter.settle()).micros == 0
            assert not bench.changes  # an estimate could exceed the final count
            response.close()
        await until(lambda: bench.changes)
    assert [task for task, _ in bench.changes] == ["task"]


@pytest.mark.parametrize(
    ("point", "chunks", "least", "most"),
    [
        ("network.call.opened", ANTHROPIC, 1003, 1003),
        ("network.call.streaming", ANTHROPIC[:-2], 1001, 2100),
        ("network.call.counted", ANTHROPIC, CALL_MICROS, CALL_MICROS),
    ],
)
async def test_a_count_survives_a_kill_of_the_proxy(bench, point, chunks, least, most):
    bench.chunks = chunks
    meter = await bench.start(cap=10**6)
    async with start_armed(bench.origin, meter.spec, point) as (url, process):
        with pytest.raises(aiohttp.ClientError):
            await bench.call(url)
        assert await process.wait() == -signal.SIGKILL
    total = await (await bench.start(cap=10**6)).settle()
    assert least <= total.micros <= most
    assert await bench.load(10**6).read_total("task") == total


READ_TOTAL = """
import asyncio, pathlib, sys
from corral.core import crashpoints
from corral.local.servers.wait import until_true
from corral.runner.spending.meter import Tallies, Terms
from corral.runner.spending.rates import Basis
async def price(usage):
    return usage.input_tokens + usage.output_tokens, Basis.KNOWN
crashpoints.arm(sys.argv[2])
asyncio.run(Tallies(pathlib.Path(sys.argv[1]), price, Terms()).read_total("task"))
"""


@pytest.mark.parametrize("point", ["spending.total.priced", "spending.total.stored"])
async def test_a_kill_of_the_runner_adds_nothing_twice(bench, point):
    assert point in crashpoints.registered()
    meter = await bench.start()
    async with serve_in_process(bench.origin, meter.spec) as url:
        await bench.call(url)
        await meter.settle()
        bench.may_price.clear()
        await bench.call(url)
    runner = await asyncio.create_subprocess_exec(
        sys.executable, "-c", READ_TOTAL, bench.folder, point
    )
    assert await runner.wait() == -signal.SIGKILL
    tallies = Tallies(bench.folder, Bench(bench.folder).price, Terms())
    assert (await tallies.read_total("task")).micros == 2 * CALL_MICROS
    bench.may_price.set()


async def test_a_sweep_removes_old_tasks_and_dead_meters(bench):
    tallies = bench.load()
    await bench.start(task="old")
    before = set(bench.folder.iterdir())
    live = tallies.open_meter(print)
    bench.meters.append(live)
    await live.start("running")
    for path in bench.folder.iterdir():
        os.utime(path, (0, time.time() - RETENTION_S - 1))
    recent = await bench.start(task="recent")
    kept = {path for path in bench.folder.iterdir() if path.stem != recent.name} - before
    tallies.sweep()
    assert set(bench.folder.iterdir()) == kept
    assert len(kept) == 6
