"""Channels, attachments, progress and approvals, between HTTP requests and stream entries."""

import asyncio
import base64
import contextlib
import io
import itertools
import json
from dataclasses import replace

import aiohttp
import pytest

from corral.core.ids import digest
from corral.core.sqlite import SqliteWriter
from corral.core.system import sockets
from corral.core.wire.a2a import CHAT_URI, COST_KEY, TURN_TIMEOUT_URI
from corral.core.wire.costs import TASK_COST_KEY, TaskCost
from corral.gateway import attachments, domain, expiry, relay, store, wire
from corral.gateway.server import Server, listening
from corral.gateway.service import Gateway
from corral.gateway.settings import GatewaySettings
from tests.contract.gateway.kit import AGENTS, CLIENTS

URL = "http://localhost/a2a/scout/"
FILE = {"raw": "AP/+", "filename": "grüße.bin", "mediaType": "application/octet-stream"}
PARTS = [FILE, {"data": {"n": [1, None]}}, {"url": "https://example.org/a", "filename": "a"}]
NUMBERS = itertools.count(1)


class Ends:
    """Plays the HTTP client on one side of a gateway and cowboy on the other."""

    def __init__(self, gateway, http):
        self.gateway, self.http = gateway, http

    def post(self, method, *, client="ann", user="@ann:x", **params):
        headers = {"Authorization": f"Bearer {CLIENTS[client]}", "X-User-Id": user}
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        url = f"{URL}?A2A-Version=1.0"
        return self.http.post(url, data=io.BytesIO(body.encode()), headers=headers)

    async def call(self, method, **params):
        """Return the result, the error's reason, or the HTTP status."""
        async with self.post(method, **params) as response:
            if response.status != 200:
                return response.status
            body = await response.json()
        if "error" in body:
            return body["error"]["data"][0]["reason"]
        return body["result"].get("task", body["result"])

    async def send(self, *parts, client="ann", user="@ann:x", **fields):
        params = {"message": message(*parts) | fields, "configuration": {"returnImmediately": True}}
        return await self.call("SendMessage", client=client, user=user, **params)

    async def inbox(self):
        [delivery] = await self.gateway.take_deliveries("scout", 9)
        await self.gateway.mark_published(delivery)
        words = relay.inbox_fields(delivery)
        return dict(zip(words[::2], words[1::2], strict=True))

    async def outbox(self, entry, outcome, content="", **fields):
        fields |= {name: entry[name] for name in ("thread", "message_id")}
        fields |= {"outcome": outcome, "content": content}
        encoded = {name.encode(): str(value).encode() for name, value in fields.items()}
        await self.gateway.apply_answer(
            relay.parse_outbox_entry("scout", b"%d-0" % next(NUMBERS), encoded)
        )
        return await self.call("GetTask", id=entry["thread"])

    async def channel(self, client, context):
        await self.send("hi", client=client, contextId=context)
        return (await self.inbox())["channel"]


def message(*parts):
    parts = [{"text": part} if isinstance(part, str) else part for part in parts]
    return {"messageId": f"m-{next(NUMBERS)}", "role": "ROLE_USER", "parts": parts}


@contextlib.asynccontextmanager
async def serving(folder, **options):
    async with Gateway(folder / "gateway.db") as gateway:
        listener, _ = await asyncio.to_thread(sockets.listen, folder / "s", "socket")
        async with (
            listening(Server(gateway, agents=AGENTS, clients=CLIENTS, **options), listener),
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(folder / "s"))) as http,
        ):
            yield Ends(gateway, http)


@pytest.fixture
async def ends(tmp_path):
    async with serving(tmp_path) as made:
        yield made


async def next_event(response):
    return json.loads((await response.content.readuntil(b"\n\n")).removeprefix(b"data:"))["result"]


def status_text(task):
    return task["status"]["message"]["parts"][0]["text"]


@pytest.mark.suite("quick")
async def test_clients_with_the_same_context_id_get_separate_channels(ends):
    anns = await ends.channel("ann", "default")
    assert await ends.channel("ann", "default") == anns
    assert await ends.channel("bob", "default") != anns
    assert await ends.channel("bob", anns) != anns


@pytest.mark.suite("quick")
async def test_a_conversation_from_schema_3_stays_with_the_client_that_started_it(tmp_path):
    def fill(conn):
        for row, client in enumerate(("ann", "bob"), 1):
            task = (
                "INSERT INTO tasks VALUES (?,?,'scout',?,'default','completed',3,'ho',1,1,NULL,0)"
            )
            conn.execute(task, (row, domain.task_id(client, "old"), client))
            fingerprint = digest("corral.gateway.message/1", "scout", "hi", "+default", "-")
            sent = "INSERT INTO messages VALUES (?,?,?,'user','old',?,'hi','','',1)"
            conn.execute(sent, (row, row, client, fingerprint))

    schema = {"application_id": store.APPLICATION_ID, "migrations": store.MIGRATIONS[:3]}
    async with SqliteWriter(tmp_path / "gateway.db", **schema) as writer:
        await writer.submit(fill)
    async with serving(tmp_path) as ends:
        assert status_text(await ends.send("hi", messageId="old", contextId="default")) == "ho"
        assert (await ends.gateway.sweep()).forgotten == 2
        assert await ends.channel("ann", "default") == "default"
        assert await ends.channel("bob", "default") != "default"


@pytest.mark.suite("quick")
async def test_attachments_pass_both_ways_across_restarts(tmp_path):
    async with serving(tmp_path) as ends:
        task = await ends.send(*PARTS, messageId="m")
    async with serving(tmp_path) as ends:
        assert await ends.send(FILE | {"raw": "AP_-"}, *PARTS[1:], messageId="m") == task
        assert await ends.send(FILE, messageId="m") == "message_conflict"
        entry = await ends.inbox()
        await ends.outbox(
            entry, "completed", "here", corral_attachments=entry["corral_attachments"]
        )
    async with serving(tmp_path) as ends:
        done = await ends.call("GetTask", id=task["id"])
        assert [one["parts"][0] for one in done["artifacts"]] == [{"text": "here"}, *PARTS]
        assert done["status"]["message"]["parts"] == [{"text": "here"}]
        assert done["history"][0]["parts"] == PARTS
        assert "artifacts" not in (await ends.call("ListTasks"))["tasks"][0]
        [listed] = (await ends.call("ListTasks", includeArtifacts=True))["tasks"]
        assert listed["artifacts"] == done["artifacts"]


@pytest.mark.parametrize("period", ["content_kept_s", "retention_s"])
@pytest.mark.suite("quick")
async def test_attachments_expire(ends, period):
    await ends.send(FILE)
    entry = await ends.inbox()
    await ends.outbox(entry, "completed", corral_attachments=entry["corral_attachments"])
    ends.gateway.limits = replace(ends.gateway.limits, **{period: 0})
    assert len(await ends.gateway._reader.fetch("SELECT 1 FROM attachments", {})) == 2
    await ends.gateway.sweep()
    assert await ends.gateway._reader.fetch("SELECT 1 FROM attachments", {}) == []


async def test_attachment_limits(ends):
    room = domain.ATTACHMENTS_MAX_BYTES - len('[{"base64":"","name":"abc"}]')
    largest = {"raw": base64.b64encode(bytes(room // 4 * 3)).decode(), "filename": "abc"}
    task = await ends.send("look", largest)
    assert task["history"][0]["metadata"] == {wire.OMITTED_KEY: True}
    entry = await ends.inbox()
    assert len(entry["corral_attachments"]) == domain.ATTACHMENTS_MAX_BYTES
    done = await ends.outbox(entry, "completed", corral_attachments=entry["corral_attachments"])
    assert done["artifacts"][0]["parts"] == [largest]
    assert await ends.send(largest | {"filename": "abcd"}) == "attachments_too_large"
    assert await ends.send(largest, largest) == 413
    assert await ends.send("x" * (ends.gateway.limits.body_max_bytes + 1), FILE) == 413
    assert await ends.send(*[FILE] * (attachments.COUNT_MAX + 1)) == "attachments_too_large"
    await ends.send(*[FILE] * attachments.COUNT_MAX)
    assert len(json.loads((await ends.inbox())["corral_attachments"])) == attachments.COUNT_MAX


@pytest.mark.parametrize(
    ("field", "note"), [("{", "could not be read"), ('[{"base64":"!"}]', "1 was left out")]
)
@pytest.mark.suite("quick")
async def test_a_broken_attachment_does_not_lose_the_reply(ends, field, note):
    await ends.send("hi")
    done = await ends.outbox(await ends.inbox(), "completed", "here", corral_attachments=field)
    assert status_text(done).startswith("here\n\n")
    assert note in status_text(done)


@pytest.mark.suite("quick")
async def test_progress_is_streamed_and_the_reply_completes_it(ends):
    def chunk(event):
        update = event["artifactUpdate"]
        return update["artifact"]["parts"][0]["text"], update["append"], update["lastChunk"]

    task = await ends.send("hi")
    entry = await ends.inbox()
    async with ends.post("SubscribeToTask", id=task["id"]) as stream:
        await next_event(stream)
        await ends.outbox(entry, "progress", "", corral_phase="started")
        assert (await next_event(stream))["statusUpdate"]["status"]["state"].endswith("WORKING")
        await ends.outbox(entry, "progress", "The cap")
        assert chunk(await next_event(stream)) == ("The cap", False, False)
        polled = await ends.outbox(entry, "progress", "The capital", corral_activity="Search")
        assert polled["artifacts"][0]["parts"] == [{"text": "The capital"}]
        assert chunk(await next_event(stream)) == ("ital", True, False)
        assert status_text((await next_event(stream))["statusUpdate"]) == "Search"
        done = await ends.outbox(entry, "completed", "The capital is Paris.")
        assert chunk(await next_event(stream)) == (" is Paris.", True, True)
        assert (await next_event(stream))["statusUpdate"]["status"].keys() == {"state", "timestamp"}
        assert status_text(done) == "The capital is Paris."
        assert await stream.read() == b""
    assert len(done["history"]) == 2
    assert await ends.outbox(entry, "progress", "late") == done


@pytest.mark.parametrize(
    ("method", "filler"), [("SendStreamingMessage", b": keep-alive\n\n"), ("SendMessage", b"\n")]
)
async def test_a_silent_task_gets_keep_alives(ends, monkeypatch, method, filler):
    monkeypatch.setattr("corral.gateway.server.KEEP_ALIVE_S", 0.01)
    async with ends.post(method, message=message("hi")) as response:
        assert (await response.content.readuntil(filler)).endswith(filler)
        await ends.outbox(await ends.inbox(), "completed", "done")
        body = (await response.read()).replace(filler, b"")
    [result] = json.loads(body.split(b"data:")[-1])["result"].values()
    assert result["status"]["state"] == "TASK_STATE_COMPLETED"
    assert b'"done"' in body


def answering(task):
    question = task["status"]["message"]["messageId"]
    return {"taskId": task["id"], "metadata": {wire.IN_REPLY_TO_KEY: question}}


@pytest.mark.suite("quick")
async def test_an_approval_applies_once_to_the_question_shown_and_only_from_the_asker(tmp_path):
    async with serving(tmp_path) as ends:
        await ends.send("deploy")
        entry = await ends.inbox()
        first = await ends.outbox(entry, "input_required", "Run?", corral_approval="one")
        assert first["status"]["message"]["metadata"] == {wire.APPROVAL_KEY: {"id": "one"}}
    async with serving(tmp_path) as ends:
        assert await ends.outbox(entry, "reply_lost", "after a failover") == first
        assert await ends.send("yes", user="@eve:x", **answering(first)) == "not_the_asker"
        await ends.send("yes", messageId="yes-1", **answering(first))
        entry = await ends.inbox()
        assert (entry["corral_approval"], entry["sender"]) == ("one", "@ann:x")
        second = await ends.outbox(entry, "input_required", "Run?", corral_approval="two")
        assert await ends.send("yes", messageId="yes-1", **answering(first)) == second
        assert await ends.send("yes", **answering(first)) == "question_expired"
        await ends.send("no", **answering(second))
        entry = await ends.inbox()
        assert (entry["corral_approval"], entry["content"]) == ("two", "no")
        plain = await ends.outbox(entry, "input_required", "Why not?")
        await ends.send("yes", user="@eve:x", **answering(plain))
        assert "corral_approval" not in await ends.inbox()


@pytest.mark.suite("quick")
async def test_an_expired_approval_is_denied(ends):
    await ends.send("deploy")
    entry = await ends.inbox()
    fields = {"corral_approval": "one", "corral_expires_at_ms": ends.gateway.clock.wall_ms()}
    asked = await ends.outbox(entry, "input_required", "Run?", **fields)
    assert await ends.send("yes", **answering(asked)) == "question_expired"
    async with ends.post("SubscribeToTask", id=asked["id"]) as stream:
        assert (await next_event(stream))["task"] == asked
        assert (await ends.gateway.sweep()).ended == (asked["id"],)
        assert status_text((await next_event(stream))["statusUpdate"]) == expiry.DENIED
    assert (await ends.inbox())["cancels"] == entry["message_id"]


async def test_every_state_can_be_listed(ends):
    await ends.send("hi")
    for name in (*domain.State.__members__, "AUTH_REQUIRED", "UNSPECIFIED"):
        page = await ends.call("ListTasks", status=f"TASK_STATE_{name}")
        assert len(page["tasks"]) == (name in {"SUBMITTED", "UNSPECIFIED"})


async def test_the_card_shows_the_settings_and_can_be_cached(tmp_path):
    skill = {"id": "find", "name": "Find", "description": "Finds files."}
    agent = {"password_file": "/p", "skills": [skill], "turn_timeout_s": 14_400}
    settings = await asyncio.to_thread(
        GatewaySettings, socket="/s", state_dir="/d", redis_url="unix:///r",
        agents={"scout": agent}, clients={"ann": "/t"},
    )  # fmt: skip
    url = f"{URL}.well-known/agent-card.json"
    async with serving(tmp_path, profiles={"scout": settings.profile("scout")}) as ends:
        async with ends.http.get(url) as response:
            card = await response.json()
        assert response.headers["Cache-Control"] == "max-age=300"
        for tag, status in ((response.headers["ETag"], 304), ('"other"', 200)):
            async with ends.http.get(url, headers={"If-None-Match": tag}) as again:
                assert again.status == status
        async with ends.http.get(url, headers={"A2A-Version": "1.0"}) as response:
            strict = await response.json()
    assert set(card) - set(strict) == {"url", "preferredTransport", "protocolVersion", "security"}
    assert list(strict["securitySchemes"]["bearer"]) == ["httpAuthSecurityScheme"]
    assert card["skills"] == [skill | {"tags": ["find"], "examples": []}]
    params = {one["uri"]: one["params"] for one in card["capabilities"]["extensions"]}
    assert params[TURN_TIMEOUT_URI] == {"turnTimeoutSeconds": 14_400}


async def test_a_body_in_another_format_is_an_unsupported_content_type(ends):
    headers = {"Authorization": f"Bearer {CLIENTS['ann']}", "Content-Type": "text/xml"}
    async with ends.http.post(URL, data=b"<a/>", headers=headers) as response:
        assert (await response.json())["error"]["code"] == -32005


async def test_a_canceled_task_expects_the_cost_of_its_turn(ends):
    task = await ends.send("hi")
    entry = await ends.inbox()
    canceled = await ends.call("CancelTask", id=task["id"])
    assert canceled["metadata"] == {COST_KEY: {"amount": 0, "pending": True}}
    for _ in range(2):  # a Redis failover can repeat a notice
        ended = await ends.outbox(entry, "cancelled", corral_cost_micros=250_000)
        assert ended["metadata"][COST_KEY] == {"amount": 0.25}


@pytest.mark.suite("quick")
async def test_a_chat_reaches_the_inbox_with_a_place_of_the_clients_own(ends):
    chats = []
    for client in list(CLIENTS)[:2]:
        chat = {"place": "room", "group": True, "admin": "yes", "lineage": "context"}
        await ends.send("hi", client=client, metadata={CHAT_URI: chat})
        chats.append(json.loads((await ends.inbox())["corral_chat"]))
    assert chats[0].pop("place") != chats[1].pop("place")
    assert chats[0].pop("lineage") != chats[1].pop("lineage")
    assert chats == [{"group": True}] * 2


@pytest.mark.suite("quick")
async def test_a_task_keeps_the_greatest_total_beside_its_progress(ends):
    def total(micros):
        return {"corral_task_cost": TaskCost("t", micros).encode()}

    task = await ends.send("hi")
    entry = await ends.inbox()
    await ends.outbox(entry, "progress", "so far")
    for micros in (5, 3):
        shown = await ends.outbox(entry, "progress", corral_phase="started", **total(micros))
        assert shown["metadata"][TASK_COST_KEY]["micros"] == 5
        assert "so far" in str(shown["artifacts"])
    await ends.call("CancelTask", id=task["id"])
    ended = await ends.outbox(entry, "cancelled", **total(8))
    assert ended["metadata"][TASK_COST_KEY] == json.loads(TaskCost("t", 8).encode())


@pytest.mark.suite("quick")
async def test_a_task_reports_the_cost_of_all_its_turns(ends):
    task = await ends.send("hi")
    asked = await ends.outbox(await ends.inbox(), "input_required", "?", corral_cost_micros=250_000)
    assert asked["metadata"] == {COST_KEY: {"amount": 0.25}}
    await ends.send("yes", taskId=task["id"])
    failed = await ends.outbox(await ends.inbox(), "timeout", "late", corral_cost_micros=500_000)
    assert failed["metadata"] == {COST_KEY: {"amount": 0.75}}
