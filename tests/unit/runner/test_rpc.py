"""The JSON-RPC connection to an ACP agent, over a socket pair."""

import asyncio
import json
import socket
from contextlib import closing

import pytest

from corral.runner.acp.rpc import METHOD_NOT_FOUND, RequestError, RpcPeer


class Agent:
    """The other end of `peer`."""

    def __init__(self, streams, peer_streams):
        self.reader, self.writer = streams
        self.notified = []
        self.peer = RpcPeer(*reversed(peer_streams), respond, self.note)

    def note(self, _method, params):
        self.notified.append(params["number"])

    def send(self, **fields):
        self.writer.write(json.dumps(fields).encode() + b"\n")

    async def receive(self):
        return json.loads(await self.reader.readline())

    async def await_call(self):
        call = asyncio.create_task(self.peer.send_request("session/prompt", {}))
        return call, (await self.receive())["id"]


async def respond(method, params):
    if method == "wait":
        await asyncio.Future()
    if method == "unknown":
        raise RequestError(METHOD_NOT_FOUND, "Method not found")
    return int(params)


@pytest.fixture
async def agent():
    ours, theirs = [await asyncio.open_connection(sock=end) for end in socket.socketpair()]
    with closing(ours[1]), closing(theirs[1]):
        agent = Agent(ours, theirs)
        yield agent
        await agent.peer.close()


async def test_responses_find_their_requests_in_any_order(agent):
    first, first_id = await agent.await_call()
    second, second_id = await agent.await_call()
    agent.send(id=second_id, error={"code": -32000, "message": "log in", "data": [1]})
    agent.send(id=first_id, result="done")
    assert await first == "done"
    with pytest.raises(RequestError, match="log in") as caught:
        await second
    assert (caught.value.code, caught.value.data) == (-32000, [1])


async def test_odd_output_is_skipped_and_updates_precede_the_response(agent):
    call, call_id = await agent.await_call()
    agent.writer.write(b'Welcome!\n\n\xff\n[1]\n{"id": []}\n{"id": false}\n{"id": 9}\n')
    for params in ({"number": 1}, None, {"number": 2}):
        agent.send(method="session/update", params=params)
    agent.send(id=call_id, result="done")
    agent.send(id=call_id, result="again")
    assert await call == "done"
    assert agent.notified == [1, 2]


@pytest.mark.parametrize(("method", "code"), [("unknown", -32601), ("convert", -32603)])
async def test_a_failed_handler_responds_without_quoting_the_request(agent, method, code, capsys):
    agent.send(id="a", method=method, params="private")
    response = await agent.receive()
    assert (response["id"], response["error"]["code"]) == ("a", code)
    assert "private" not in f"{response} {capsys.readouterr()}"


async def test_the_agent_cancels_only_the_request_that_it_names(agent):
    agent.send(id=0, method="wait")
    agent.send(id=1, method="convert", params="7")
    agent.send(method="$/cancel_request", params={"requestId": 0})
    responses = {one["id"]: one for one in (await agent.receive(), await agent.receive())}
    assert responses[0]["error"]["code"] == -32800
    assert responses[1] == {"jsonrpc": "2.0", "id": 1, "result": 7}


async def test_a_cancelled_call_cancels_its_request(agent):
    call, call_id = await agent.await_call()
    call.cancel()
    sent = await agent.receive()
    assert (sent["method"], sent["params"]) == ("$/cancel_request", {"requestId": call_id})


async def test_the_end_of_output_fails_open_and_later_requests(agent):
    call, _ = await agent.await_call()
    agent.writer.write_eof()
    with pytest.raises(ConnectionError):
        await call
    with pytest.raises(ConnectionError):
        await agent.peer.send_request("session/prompt", {})
