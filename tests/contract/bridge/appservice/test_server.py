"""The appservice HTTP endpoints: tokens, size limits, malformed bodies and failures."""

import asyncio
import io
import json
import logging
import socket
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock

import aiohttp
import pytest

from corral.bridge.incoming import Committed, Conflict, Replay
from corral.core.errors import StorageError
from tests.harness.bridge.homeserver import Endpoint, registration

TOKEN = registration(1).hs_token
GOOD = {"Authorization": f"Bearer {TOKEN}"}
SCOUT = "@scout:corral.test"


def message(number: int, **more: Any) -> dict[str, Any]:
    content = {"msgtype": "m.text", "body": "look", "m.mentions": {"user_ids": [SCOUT]}}
    return {
        "type": "m.room.message",
        "event_id": f"$e{number}",
        "room_id": "!r",
        "sender": "@alice:corral.test",
        "content": content,
        **more,
    }


class Client:
    """Calls the intake as a homeserver would."""

    def __init__(self, http, url):
        self.http, self.url = http, url

    async def put(self, body, *, txn="1", prefix="/_matrix/app/v1", headers=GOOD, query=""):
        data = io.BytesIO(body if isinstance(body, bytes) else json.dumps(body).encode())
        url = f"{self.url}{prefix}/transactions/{txn}{query}"
        async with self.http.put(url, data=data, headers=headers) as response:
            return response.status, await response.json()

    async def call(self, method, path, headers=None, **options):
        async with self.http.request(method, self.url + path, headers=headers, **options) as got:
            return got.status, await got.text()


@pytest.fixture
def endpoint(request):
    return Endpoint(**getattr(request, "param", {}))


@pytest.fixture
async def client(endpoint):
    async with endpoint.serving() as url, aiohttp.ClientSession() as http:
        yield Client(http, url)


@pytest.mark.parametrize("prefix", ["/_matrix/app/v1", ""])
async def test_the_token_may_be_in_the_header_or_query(endpoint, client, prefix):
    body = {"events": [message(1)]}
    assert await client.put(body, prefix=prefix) == (200, {})
    query = f"?access_token={TOKEN}"
    response = await client.put(body, txn="2", prefix=prefix, headers={}, query=query)
    assert response == (200, {})
    assert [txn.txn_id for txn in endpoint.admission.received] == ["1", "2"]


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("headers", "query", "status", "errcode"),
    [
        ({}, "", 401, "M_MISSING_TOKEN"),
        ({"Authorization": "Bearer "}, "", 401, "M_MISSING_TOKEN"),
        ({"Authorization": "Basic eDp5"}, "", 401, "M_MISSING_TOKEN"),
        ({"Authorization": "Bearer wrong"}, "", 403, "M_FORBIDDEN"),
        ({"Authorization": f"Bearer {TOKEN}x"}, "", 403, "M_FORBIDDEN"),
        ({"Authorization": f"Bearer {TOKEN[:-1]}"}, "", 403, "M_FORBIDDEN"),
        ({}, "?access_token=wrong", 403, "M_FORBIDDEN"),
        # A header decides: a good token in a logged address does not help a wrong one.
        ({"Authorization": "Bearer wrong"}, f"?access_token={TOKEN}", 403, "M_FORBIDDEN"),
    ],
)
async def test_a_bad_token_is_rejected_before_the_body_is_read(
    endpoint, client, headers, query, status, errcode
):
    response = await client.put(b"not JSON", headers=headers, query=query)
    assert (response[0], response[1]["errcode"]) == (status, errcode)
    for method, path in (("GET", f"users/{SCOUT}"), ("GET", "rooms/x"), ("POST", "ping")):
        assert (await client.call(method, f"/_matrix/app/v1/{path}{query}", headers))[0] == status
    assert endpoint.admission.received == []


@pytest.mark.suite("quick")
async def test_no_token_is_ever_logged(endpoint, client, caplog, capfd):
    caplog.set_level(logging.DEBUG)
    query = f"?access_token={TOKEN}"
    assert (await client.put({"events": []}, headers={}, query=query))[0] == 200
    endpoint.admission.fail = [StorageError("no disk"), ValueError(TOKEN)]
    assert (await client.put({"events": []}, txn="2", headers={}, query=query))[0] == 503
    assert (await client.put({"events": []}, txn="2", headers={}, query=query))[0] == 500
    with socket.create_connection(("127.0.0.1", endpoint.port)) as raw:
        raw.sendall(f"PUT /x?access_token={TOKEN} HTTP/9.9.9\r\nA B\r\n\r\n".encode())
        raw.settimeout(30)
        assert b" 400 " in await asyncio.to_thread(raw.recv, 4096)
    shown = capfd.readouterr()
    assert TOKEN not in caplog.text
    assert TOKEN not in shown.out + shown.err


@pytest.mark.suite("quick")
@pytest.mark.parametrize("endpoint", [{"body_max_bytes": 2000}], indirect=True)
async def test_the_body_size_limit(client, endpoint):
    body = b'{"events": []}'
    assert (await client.put(body.ljust(2000)))[0] == 200
    status, response = await client.put(body.ljust(2001), txn="2")
    assert (status, response["errcode"]) == (413, "M_TOO_LARGE")

    async def pieces() -> AsyncIterator[bytes]:
        yield body
        for _ in range(20):
            yield b" " * 100

    chunked = await client.call("PUT", "/_matrix/app/v1/transactions/3", GOOD, data=pieces())
    assert chunked[0] == 413
    assert [txn.txn_id for txn in endpoint.admission.received] == ["1"]


async def test_stalled_uploads_do_not_block_intake(client, endpoint):
    head = (
        f"PUT /transactions/stalled HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n"
        "Content-Length: 100\r\nExpect: 100-continue\r\n\r\n"
    )
    stalled = [await asyncio.open_connection("127.0.0.1", endpoint.port) for _ in range(8)]
    for reader, writer in stalled:
        writer.write(head.encode())
        assert b" 100 " in await reader.readuntil(b"\r\n\r\n")
    assert await client.put({"events": [message(1)]}) == (200, {})
    for reader, writer in stalled:  # still open, so the transaction did not wait for them
        writer.write(b'{"events": []}'.ljust(100))
        assert b" 200 " in await reader.readline()
        writer.close()


async def test_a_transaction_of_several_megabytes_is_accepted(client, endpoint):
    many = [message(number, x="x" * 60_000) for number in range(100)]
    assert (await client.put({"events": many})) == (200, {})
    assert len(endpoint.admission.mentions) == 100


@pytest.mark.parametrize(
    ("body", "errcode"),
    [
        (b"", "M_NOT_JSON"),
        (b"{", "M_NOT_JSON"),
        (b"\xff\xfe", "M_NOT_JSON"),
        (b"[" * 100_000, "M_NOT_JSON"),
        (b"[]", "M_BAD_JSON"),
        (b"{}", "M_BAD_JSON"),
        (b'{"events": {}}', "M_BAD_JSON"),
    ],
)
async def test_a_malformed_body_gets_400(client, endpoint, body, errcode):
    status, response = await client.put(body)
    assert (status, response["errcode"]) == (400, errcode)
    assert endpoint.admission.received == []


@pytest.mark.parametrize(("txn", "status"), [("x" * 255, 200), ("x" * 256, 400), ("a%00b", 400)])
async def test_a_transaction_id_that_cannot_be_stored_is_400(client, txn, status):
    assert (await client.put({"events": []}, txn=txn))[0] == status


@pytest.mark.suite("quick")
async def test_one_bad_event_does_not_hold_up_the_others(client, endpoint):
    digits = b"9" * 10_000
    bad = b'{"events": [7, {"type": "x", "depth": ' + digits + b'}, {"content": "\\ud800\\u0000"}, '
    body = bad + json.dumps(message(1)).encode() + b"]}"
    assert await client.put(body) == (200, {})
    assert [mention.event_id for mention in endpoint.admission.mentions] == ["$e1"]
    assert len(endpoint.admission.received[0].events) == 4


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("fault", "status"),
    [(StorageError("no disk"), 503), (ValueError("of ours"), 500), (TimeoutError(), 500)],
)
async def test_a_fault_is_never_answered_200(client, endpoint, fault, status):
    endpoint.admission.fail = [fault]
    got, response = await client.put({"events": [message(1)]})
    assert (got, response["errcode"]) == (status, "M_UNKNOWN")
    assert await client.put({"events": [message(1)]}) == (200, {})
    assert len(endpoint.admission.mentions) == 1


@pytest.mark.suite("quick")
async def test_other_events_under_a_used_id_are_409(client, endpoint):
    results = [Committed(), Replay(exact=False), Conflict()]
    endpoint.admission.ledger = AsyncMock(**{"admit.side_effect": results})
    for _ in range(2):
        assert (await client.put({"events": [message(1)]}))[0] == 200
    status, response = await client.put({"events": [message(2)]})
    assert (status, response["errcode"]) == (409, "CORRAL_TRANSACTION_CONFLICT")


async def test_user_and_alias_queries(client):
    expected = {
        "/users/@scout:corral.test": 200,
        "/users/%40scout%3Acorral.test": 200,
        "/users/@alice:corral.test": 404,
        "/rooms/%23x:corral.test": 404,
        "/thirdparty/protocol/x": 404,
        "/transactions/1": 405,
    }
    for path, status in expected.items():
        got, body = await client.call("GET", f"/_matrix/app/v1{path}", GOOD)
        assert (path, got, "errcode" in json.loads(body)) == (path, status, status != 200)


NOT_READY_ONCE = {"ready": AsyncMock(side_effect=["database_read_only", None])}


@pytest.mark.parametrize("endpoint", [NOT_READY_ONCE], indirect=True)
async def test_health_readiness_and_metrics_need_no_token_and_name_nobody(client):
    status, body = await client.call("GET", "/readyz")
    assert (status, json.loads(body)) == (503, {"ready": False, "reason": "database_read_only"})
    for path in ("/readyz", "/healthz"):
        assert (await client.call("GET", path))[0] == 200
    assert (await client.put({"events": [message(1), {}]}))[0] == 200
    _, shown = await client.call("GET", "/metrics")
    assert 'bridge_transactions_total{result="committed"} 1.0' in shown
    assert 'bridge_events_total{meaning="mention"} 1.0' in shown
    assert 'bridge_events_total{meaning="malformed"} 1.0' in shown
    assert "bridge_last_transaction_age_seconds" in shown
    for secret in ("!r", "alice", "scout", "$e1", TOKEN):
        assert secret not in shown


async def test_invites_are_queued_after_the_commit_and_on_replay(client, endpoint):
    invite = message(1, type="m.room.member", state_key=SCOUT, content={"membership": "invite"})
    endpoint.admission.fail = [StorageError("no disk")]
    assert (await client.put({"events": [invite]}))[0] == 503
    assert endpoint.invites == []
    for _ in range(2):
        assert (await client.put({"events": [invite]}))[0] == 200
    assert [(invite.room_id, invite.ghost) for invite in endpoint.invites] == [("!r", "scout")] * 2


async def is_moderator(room_id, user):
    if user == "@slow:x":
        await asyncio.Event().wait()
    return (room_id, user) == ("!r", "@mod:x")


@pytest.mark.parametrize("endpoint", [{"powerful": is_moderator}, {}], indirect=True)
async def test_the_power_level_lookup_has_a_timeout(client, endpoint, monkeypatch):
    relation = {"rel_type": "m.annotation", "event_id": "$e0", "key": "\N{CROSS MARK}"}
    crosses = [
        message(number, type="m.reaction", sender=f"@{who}:x", content={"m.relates_to": relation})
        for number, who in enumerate(["mod", "guest", "slow"])
    ]
    monkeypatch.setattr("corral.bridge.appservice.server.POWER_TIMEOUT_S", 0.2)
    assert (await client.put({"events": crosses}))[0] == 200
    cancels = endpoint.admission.received[-1].classified
    assert [cancel.by_power for cancel in cancels] == [bool(endpoint.powerful), False, False]
