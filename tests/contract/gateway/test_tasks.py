"""Gateway tasks: cancellation, forwarding, late replies and rejected requests."""

import asyncio
import contextlib
import hmac
import json
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from corral.core.errors import GuardError, StorageError
from corral.core.system import sockets
from corral.core.wire.a2a import IDEMPOTENT_URI
from corral.gateway.domain import Delivery, Limits, Send, State, Task
from corral.gateway.errors import TaskNotCancelableError
from corral.gateway.server import Server, listening
from corral.gateway.service import Gateway
from corral.gateway.store import Caller, TaskFilter
from corral.local.servers.wait import until_async, until_true
from tests.contract.gateway import kit
from tests.contract.gateway.kit import AGENTS, CLIENTS

ANN = Caller("ann", "scout")


@pytest.fixture
async def alone(tmp_path: Path) -> AsyncIterator[Gateway]:
    """A gateway whose agent does nothing by itself."""
    async with Gateway(tmp_path / "gateway.db") as found:
        yield found


# ---- passing on -----------------------------------------------------------------------------


@pytest.mark.suite("quick")
async def test_messages_are_passed_on_in_order_and_once(alone: Gateway) -> None:
    for number in range(5):
        await alone.send(ANN, Send(f"m-{number}", f"{number}"))
    await alone.wait_for_delivery("scout")
    taken = await alone.take_deliveries("scout", 3)
    assert [one.text for one in taken] == ["0", "1", "2"]
    assert [one.text for one in await alone.take_deliveries("scout", 3)] == [
        "0",
        "1",
        "2",
    ]  # not published yet
    for one in taken:
        await alone.mark_published(one)
        assert (await alone.get(ANN, one.task.task_id)).state is State.WORKING
        with pytest.raises(GuardError):
            await alone.mark_published(one)
    assert [one.text for one in await alone.take_deliveries("scout", 9)] == ["3", "4"]


async def start_waiting(gateway: Gateway) -> asyncio.Task[Sequence[Delivery]]:
    await gateway.wait_for_delivery("scout")  # the first wait ends at once
    waiting = asyncio.create_task(gateway.wait_for_delivery("scout"))
    await asyncio.sleep(0)
    return waiting


@pytest.mark.suite("quick")
async def test_message_handed_to_a_waiting_publisher_is_possibly_sent(alone: Gateway) -> None:
    waiting = await start_waiting(alone)
    task = await alone.send(ANN, Send("m", "x"))
    assert [one.text for one in await waiting] == ["x"]
    await alone.cancel(ANN, task.task_id)
    assert [one.kind for one in await alone.take_deliveries("scout", 9)] == ["message", "cancel"]


@pytest.mark.suite("quick")
async def test_message_stored_as_a_wait_ends_is_passed_on_once(alone: Gateway) -> None:
    waiting = await start_waiting(alone)
    asyncio.get_running_loop().call_soon(waiting.cancel)
    await alone.send(ANN, Send("m", "x"))
    [message] = await alone.take_deliveries("scout", 9)
    await alone.mark_published(message)
    assert await alone.wait_for_delivery("scout") == ()


@pytest.mark.suite("quick")
async def test_cancel_before_it_was_taken_is_not_passed_on(alone: Gateway) -> None:
    task = await alone.send(ANN, Send("m", "x"))
    assert (await alone.cancel(ANN, task.task_id)).state is State.CANCELED
    assert await alone.take_deliveries("scout", 9) == []


@pytest.mark.suite("quick")
async def test_cancel_of_what_the_agent_may_have_is_passed_on_after_it(alone: Gateway) -> None:
    task = await alone.send(ANN, Send("m", "x"))
    [message] = await alone.take_deliveries("scout", 9)
    await alone.cancel(ANN, task.task_id)
    assert [one.kind for one in await alone.take_deliveries("scout", 9)] == ["message", "cancel"]
    await alone.mark_published(message)
    assert (await alone.get(ANN, task.task_id)).state is State.CANCELED
    [cancel] = await alone.take_deliveries("scout", 9)
    await alone.mark_published(cancel)
    assert await alone.take_deliveries("scout", 9) == []


@pytest.mark.suite("quick")
async def test_late_answer_is_recorded_and_not_shown(alone: Gateway) -> None:
    task = await alone.send(ANN, Send("m", "x"))
    await alone.cancel(ANN, task.task_id)
    assert not await kit.reply(alone, task, State.COMPLETED, "too late")
    now = await alone.get(ANN, task.task_id)
    assert (now.state, now.text) == (State.CANCELED, "")
    assert [one.text for one in now.messages] == ["x"]
    with pytest.raises(TaskNotCancelableError):
        await alone.cancel(ANN, task.task_id)


@pytest.mark.suite("quick")
async def test_answer_that_cannot_be_stored(alone: Gateway) -> None:
    task = await alone.send(ANN, Send("m", "x"))
    assert await kit.reply(alone, task, State.COMPLETED, "a\0b\ud800c")
    assert (await alone.get(ANN, task.task_id)).text == "a\ufffdb\ufffdc"


async def test_every_waiter_gets_the_result(alone: Gateway) -> None:
    task = await alone.send(ANN, Send("m", "x"))
    waiting = [asyncio.create_task(alone.wait_until_resting(ANN, task.task_id)) for _ in range(5)]
    await asyncio.sleep(0)
    await kit.reply(alone, task, State.COMPLETED, "done")
    assert {one.text for one in await asyncio.gather(*waiting)} == {"done"}


async def test_wait_has_a_limit(tmp_path: Path) -> None:
    async with Gateway(tmp_path / "g.db", limits=Limits(wait_max_s=0.05)) as found:
        task = await found.send(ANN, Send("m", "x"))
        assert (await found.wait_until_resting(ANN, task.task_id)).state is State.SUBMITTED


@pytest.mark.suite("quick")
async def test_pages(alone: Gateway) -> None:
    made = [await alone.send(ANN, Send(f"m-{n}", "x", context_id="c")) for n in range(5)]
    await alone.send(ANN, Send("other", "x", context_id="d"))
    await until_true(lambda: alone.clock.wall_ms() > made[4].changed_at_ms, 30, "the clock")
    await kit.reply(alone, made[0], State.FAILED, "")
    first = await alone.page(ANN, TaskFilter(2, context_id="c"))
    assert [one.task_id for one in first.tasks] == [made[0].task_id, made[4].task_id]
    assert first.total == 5
    rest = await alone.page(ANN, TaskFilter(9, before=int(first.next_token), context_id="c"))
    assert [one.task_id for one in rest.tasks] == [made[n].task_id for n in (3, 2, 1)]
    assert rest.next_token == ""
    failed = await alone.page(ANN, TaskFilter(9, state=State.FAILED))
    assert [one.task_id for one in failed.tasks] == [made[0].task_id]
    assert (await alone.page(Caller("bob", "scout"), TaskFilter(9))).total == 0


# ---- the door -------------------------------------------------------------------------------


@pytest.fixture
async def door(tmp_path: Path) -> AsyncIterator[Door]:
    limits = Limits(body_max_bytes=4096)
    async with Gateway(tmp_path / "gateway.db", limits=limits) as found:
        listener, _ = await asyncio.to_thread(sockets.listen, tmp_path / "s", "socket")
        async with (
            listening(Server(found, agents=AGENTS, clients=CLIENTS), listener),
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(tmp_path / "s"))) as http,
        ):
            yield Door(http, found)


class Door:
    """Raw HTTP to the gateway."""

    def __init__(self, http: aiohttp.ClientSession, gateway: Gateway) -> None:
        self.http = http
        self.gateway = gateway

    async def post(
        self,
        body: bytes,
        *,
        agent: str = "scout",
        token: str = "anns-token",
        scheme: str = "Bearer",
    ) -> tuple[int, Any]:
        headers = {"Authorization": f"{scheme} {token}", "A2A-Version": "1.0"}
        url = f"http://localhost/a2a/{agent}/"
        async with self.http.post(url, data=body, headers=headers) as response:
            text = await response.text()
            return response.status, json.loads(text) if text.startswith("{") else text


def call(method: str, **params: Any) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "id": "1", "method": method, "params": params}).encode()


@pytest.mark.suite("quick")
async def test_requests_need_a_token(door: Door) -> None:
    body = call("GetTask", id="t")
    assert (await door.post(body))[0] == 200
    for token, scheme in (("wrong", "Bearer"), ("", "Bearer"), ("anns-token", "Basic")):
        assert (await door.post(body, token=token, scheme=scheme))[0] == 401
    assert (await door.post(body, agent="nobody"))[0] == 404


@pytest.mark.suite("quick")
async def test_token_is_compared_by_its_hash(door: Door, monkeypatch: pytest.MonkeyPatch) -> None:
    """All are, at one length: the time that it takes says nothing of any token."""
    seen: list[tuple[bytes, bytes]] = []
    compare = hmac.compare_digest

    def watch(one: bytes, two: bytes) -> bool:
        seen.append((one, two))
        return compare(one, two)

    monkeypatch.setattr("corral.gateway.server.hmac.compare_digest", watch)
    assert (await door.post(call("GetTask", id="t"), token="x" * 4000))[0] == 401
    assert len(seen) == len(CLIENTS)
    assert {len(part) for pair in seen for part in pair} == {32}


@pytest.mark.suite("quick")
async def test_request_that_cannot_be_parsed_is_not_logged(
    door: Door, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    reader, writer = await asyncio.open_unix_connection(str(tmp_path / "s"))
    writer.write(b"POST /a2a/scout/ HTTP/1.1\r\nAuthorization: Bearer my secret\nX\x00: y\r\n\r\n")
    assert b" 400 " in await reader.readline()
    writer.close()
    [record] = caplog.records
    assert record.getMessage() == "HTTP request failed BadHttpMessage"
    assert record.exc_info is None
    assert "secret" not in caplog.text


@pytest.mark.suite("quick")
async def test_health_without_a_token(tmp_path: Path) -> None:
    trouble: dict[str, str] = {}
    async with Gateway(tmp_path / "gateway.db") as found:
        server = Server(found, agents=AGENTS, clients=CLIENTS, trouble=lambda: trouble)
        listener, _ = await asyncio.to_thread(sockets.listen, tmp_path / "s", "socket")
        async with (
            listening(server, listener),
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(tmp_path / "s"))) as http,
        ):
            for path, wanted in (("healthz", 200), ("readyz", 200), ("readyz", 503)):
                async with http.get(f"http://localhost/{path}") as answer:
                    assert answer.status == wanted
                    body = await answer.json()
                if trouble:
                    assert body == {"ready": False, "trouble": trouble}
                trouble |= {"scout.read": "ConnectionError"} if path == "readyz" else {}


@pytest.mark.suite("quick")
async def test_body_at_the_limit_and_past_it(door: Door) -> None:
    body = call("GetTask", id="t")
    assert (await door.post(body.ljust(4096)))[0] == 200
    assert (await door.post(body.ljust(4097)))[0] == 413


@pytest.mark.suite("quick")
async def test_invalid_requests_get_error_codes(door: Door) -> None:
    for body, code in ((b"{", -32700), (b"{}", -32600), (call("x"), -32601)):
        status, answer = await door.post(body)
        assert (status, answer["error"]["code"]) == (200, code)
    status, answer = await door.post(call("GetTask", id="t"))
    own, standard = answer["error"].pop("data")
    assert answer["error"] == {"code": -32001, "message": "no such task"}
    assert (own["reason"], "@type" in own) == ("task_not_found", True)
    assert standard == {
        "@type": "type.googleapis.com/google.rpc.ErrorInfo",
        "reason": "TASK_NOT_FOUND",
        "domain": "a2a-protocol.org",
    }


async def test_a_requested_extension_is_confirmed(door: Door) -> None:
    url, body = "http://localhost/a2a/scout/", call("ListTasks")
    headers = {"Authorization": "Bearer anns-token", "A2A-Version": "1.0"}
    async with door.http.post(url, data=body, headers=headers) as answer:
        assert "A2A-Extensions" not in answer.headers
    headers["A2A-Extensions"] = f"urn:other, {IDEMPOTENT_URI}"
    async with door.http.post(url, data=body, headers=headers) as answer:
        assert answer.headers["A2A-Extensions"] == IDEMPOTENT_URI


async def test_an_interrupted_stream_sends_an_error(
    door: Door, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It has begun, so there is no other answer; and nobody takes its end for the task's."""
    task = await door.gateway.send(ANN, Send("m", "x"))

    async def follow(*_: object) -> AsyncIterator[Task]:
        yield task
        raise StorageError("the disk is gone")

    monkeypatch.setattr(door.gateway, "follow", follow)
    status, text = await door.post(call("SubscribeToTask", id=task.task_id))
    events = [json.loads(line[6:]) for line in text.splitlines() if line]
    assert status == 200
    assert events[0]["result"]["task"]["id"] == task.task_id
    assert events[1]["error"]["code"] == -32603
    assert "disk" not in text


@pytest.mark.suite("quick")
async def test_a_disconnect_leaves_the_task_unchanged(door: Door) -> None:
    """Its call waits for an end that does not come; the task is there all the same."""
    message = {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "work"}]}
    waiting = asyncio.create_task(door.post(call("SendMessage", message=message)))
    await door.gateway.wait_for_delivery("scout")
    while not (taken := await door.gateway.take_deliveries("scout", 1)):
        await door.gateway.wait_for_delivery("scout")
    waiting.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await waiting
    await kit.reply(door.gateway, taken[0].task, State.COMPLETED, "done")
    _, answer = await door.post(call("GetTask", id=taken[0].task.task_id))
    assert answer["result"]["status"]["state"] == "TASK_STATE_COMPLETED"


@pytest.mark.parametrize(
    ("prefer", "state"),
    [("wait=1", "COMPLETED"), ('respond-async, Wait = "10"', "COMPLETED"), ("wait=0", "SUBMITTED")],
)
async def test_a_quick_result_is_in_the_response_if_the_client_prefers_to_wait(
    door, monkeypatch, prefer, state
):
    monkeypatch.setattr("corral.gateway.server.BRIEF_WAIT_S", 60)
    response = asyncio.create_task(send_without_blocking(door, prefer))
    if state == "COMPLETED":
        [delivery] = await until_async(lambda: door.gateway.take_deliveries("scout", 1), 60, "it")
        await door.gateway.mark_published(delivery)
        assert not response.done()
        await kit.reply(door.gateway, delivery.task, State.COMPLETED, "pong")
    assert (await response)["status"]["state"] == f"TASK_STATE_{state}"


async def test_a_preferred_wait_ends_with_the_open_task(door):
    task = await send_without_blocking(door, "wait=3600")
    assert task["status"]["state"] == "TASK_STATE_SUBMITTED"


async def send_without_blocking(door, prefer):
    headers = {"Authorization": "Bearer anns-token", "A2A-Version": "1.0", "Prefer": prefer}
    message = {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "ping"}]}
    body = call("SendMessage", message=message, configuration={"returnImmediately": True})
    async with door.http.post("http://localhost/a2a/scout/", data=body, headers=headers) as answer:
        return (await answer.json())["result"]["task"]
