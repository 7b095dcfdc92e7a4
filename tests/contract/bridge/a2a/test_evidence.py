"""The transport's verdict, not sent or possibly sent, agrees with what the agent received."""

import asyncio
import contextlib
import socket

import pytest

from corral.bridge.a2a.target import Address
from corral.bridge.a2a.transport import CallLimits, NoResponse, Response, Transport
from corral.bridge.ports import NotSent, PossiblySent, Refused, Task, Unreachable
from corral.local.servers.wait import until_true
from tests.contract.bridge.a2a.kit import AGENT, WAIT_S, agents, start_task, submission
from tests.harness.fault_proxy import Fault, FaultProxy, Place

LIMITS = CallLimits(connect_s=60, total_s=60, answer_max_bytes=1 << 20)
HASTY = CallLimits(connect_s=0.2, total_s=60, answer_max_bytes=1 << 20)


# ---- not sent --------------------------------------------------------------------------------


@pytest.mark.suite("quick")
async def test_a_refused_connection_is_not_sent(tmp_path):
    async with agents(f"unix:{tmp_path / 'none'}:/") as client:
        assert await client.send(submission("echo")) == NotSent("a2a_connect")


@pytest.mark.suite("ci")
async def test_calls_to_a_stopped_agent_are_not_sent(peer, tmp_path):
    """The card is cached, and then the agent stops."""
    place = tmp_path / "proxy"
    async with agents(f"unix:{place}:/") as client:
        async with FaultProxy(Place(path=peer.place), Place(path=place)):
            assert isinstance(await client.send(submission("echo")), Task)
        assert await client.send(submission("echo")) == NotSent("a2a_connect")
        assert await client.cancel(AGENT, "t") == NotSent("a2a_connect")
        assert isinstance(await client.get(AGENT, "t"), Unreachable)


@contextlib.contextmanager
def deaf_port():
    """A port with a full backlog, which neither accepts nor refuses a connection."""
    with socket.socket() as listener, contextlib.ExitStack() as clients:
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        for _ in range(4):
            client = clients.enter_context(socket.socket())
            client.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                client.connect(listener.getsockname())
        yield listener.getsockname()[1]


async def post_once(url, limits):
    transport = Transport()
    try:
        return await transport.call(
            "POST", Address.parse(url), headers={}, limits=limits, body=b"x"
        )
    finally:
        await transport.close()


async def test_connect_timeout():
    with deaf_port() as port:
        response = await post_once(f"http://127.0.0.1:{port}/", HASTY)
    assert response == NoResponse("a2a_connect_timeout", left=False)


async def test_no_connection_is_free(proxy):
    """Waiting for a free connection is part of connecting: nothing is sent."""
    held = proxy.arm(b"first", Fault.HOLD_ANSWER)
    transport = Transport(connections_max=1)
    address = Address.parse(proxy.url)
    try:
        first = asyncio.create_task(
            transport.call("POST", address, headers={}, limits=LIMITS, body=b"first")
        )
        await until_true(lambda: held.hits, WAIT_S, "the first to be held")
        second = await transport.call("POST", address, headers={}, limits=HASTY, body=b"second")
        proxy.release()
        assert isinstance(await first, Response)
    finally:
        await transport.close()
    assert second == NoResponse("a2a_connect_timeout", left=False)
    assert proxy.connections == 1


async def test_a_failed_tls_handshake_sends_no_request(peer):
    async with FaultProxy(Place(path=peer.place), Place()) as proxy:
        response = await post_once(f"https://127.0.0.1:{proxy.port}/", LIMITS)
        assert proxy.client_bytes > 0
    assert response.left is False


# ---- possibly sent ---------------------------------------------------------------------------


@pytest.mark.suite("ci")
@pytest.mark.parametrize("after_bytes", [0, 1, 20, 200, 500])
async def test_cut_within_the_request(proxied, proxy, peer, after_bytes):
    """After the first byte the outcome is unknown, so the message is not resent."""
    message = submission("echo " + "x" * 400)
    rule = proxy.arm(b"SendMessage", Fault.CUT_REQUEST, after_bytes=after_bytes, times=9)
    assert await proxied.send(message) == PossiblySent("a2a_disconnected")
    assert rule.hits == 1
    assert peer.starts(message.message_id) == 0


@pytest.mark.suite("quick")
@pytest.mark.parametrize("after_bytes", [0, 1, 12, 60, 200, 300])
async def test_cut_within_the_answer(proxied, proxy, peer, after_bytes):
    message = submission("echo hi")
    proxy.arm(message.message_id.encode(), Fault.CUT_ANSWER, after_bytes=after_bytes, times=9)
    answer = await proxied.send(message)
    assert isinstance(answer, PossiblySent)
    assert peer.starts(message.message_id) == 1


@pytest.mark.suite("quick")
async def test_answer_is_dropped(proxied, proxy, peer):
    message = submission("echo hi")
    rule = proxy.arm(message.message_id.encode(), Fault.DROP_ANSWER, times=9)
    assert await proxied.send(message) == PossiblySent("a2a_disconnected")
    # The task can be found by its message id.
    answer = await proxied.find(AGENT, message.context_id or "", message.message_id)
    assert isinstance(answer, Task)
    assert rule.hits == 1
    assert peer.starts(message.message_id) == 1


async def test_answer_comes_too_late(peer):
    message = submission("hang")
    async with agents(peer.url, request_timeout_s=5.0) as client:
        assert await client.send(message) == PossiblySent("a2a_timeout")
    assert peer.starts(message.message_id) == 1


async def test_cancel_has_the_same_evidence(proxied, proxy, peer):
    task_id = (await start_task(proxied, "work")).task_id
    proxy.arm(b"CancelTask", Fault.DROP_ANSWER, times=9)
    assert await proxied.cancel(AGENT, task_id) == PossiblySent("a2a_disconnected")
    canceled = [effect for effect in peer.effects if effect["did"] == "canceled"]
    assert [effect["task_id"] for effect in canceled].count(task_id) == 1


@pytest.mark.suite("quick")
async def test_each_send_gets_a_new_connection_and_polls_share_one(proxied, proxy):
    """A server that closes an idle connection would make a send ambiguous."""
    before = proxy.connections
    for _ in range(3):
        task = await start_task(proxied, "echo")
        assert isinstance(await proxied.get(AGENT, task.task_id), Task)
    assert proxy.connections == before + 3


# ---- HTTP statuses and JSON-RPC errors -------------------------------------------------------


@pytest.mark.parametrize("status", [404, 405, 413, 415, 422])
async def test_definite_status_is_a_refusal(client, status):
    assert await client.send(submission(f"http {status}")) == Refused(f"a2a_http_{status}")


@pytest.mark.suite("quick")
@pytest.mark.parametrize("status", [202, 301, 303, 307, 308, 400, 408, 409, 429, 500, 502, 503])
async def test_other_status_is_ambiguous_and_sent_once(client, peer, status):
    message = submission(f"http {status}")
    assert await client.send(message) == PossiblySent(f"a2a_http_{status}")
    assert [effect.get("message_id") for effect in peer.effects].count(message.message_id) == 1


@pytest.mark.parametrize("code", [-32700, -32600, -32602, -32003, -32004, -32005, -32008])
async def test_definite_code_is_a_refusal(client, code):
    assert isinstance(await client.send(submission(f"refuse {code}")), Refused)


@pytest.mark.parametrize("code", [-32603, -32006, -32000, -32001, -32002, 1])
async def test_other_code_is_ambiguous(client, code):
    assert isinstance(await client.send(submission(f"refuse {code}")), PossiblySent)
