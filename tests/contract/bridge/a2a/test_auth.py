"""Bearer tokens are read from a file, reloaded, and never disclosed."""

import contextlib
import logging

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from corral.bridge.a2a.target import OAuthClient
from corral.bridge.ports import AuthFailed, Card, Task
from tests.contract.bridge.a2a.kit import AGENT, agents, start_task, submission
from tests.harness.a2a.peers import scripted_agent
from tests.harness.fault_proxy import Fault

RIGHT, WRONG = "right-and-secret", "wrong-and-secret"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    token = tmp_path_factory.mktemp("guarded") / "token"
    token.write_text(RIGHT)
    with scripted_agent("--token-file", str(token)) as peer:
        yield peer


@pytest.mark.suite("ci")
async def test_401_is_not_a_missing_card(guarded, tmp_path):
    """One path is tried, and the answer says what is wrong."""
    async with agents(guarded.url) as client:
        assert await client.card(AGENT) == AuthFailed("a2a_http_401")
        assert await client.send(submission("echo")) == AuthFailed("a2a_http_401")
    token = tmp_path / "token"
    token.write_text(f"{RIGHT}\n")
    async with agents(guarded.url, token_file=token) as client:
        assert isinstance(await client.card(AGENT), Card)


@pytest.mark.suite("ci")
async def test_rotated_token_needs_no_restart(guarded, tmp_path, caplog, capfd):
    caplog.set_level(logging.DEBUG)
    token = tmp_path / "token"
    token.write_text(RIGHT)
    async with agents(guarded.url, token_file=token) as client:
        task = await start_task(client, "after 60 x")
        refused, accepted = submission("echo"), submission("echo")
        token.write_text(WRONG)
        assert await client.send(refused) == AuthFailed("a2a_http_401")
        assert await client.get(AGENT, task.task_id) == AuthFailed("a2a_http_401")
        assert await client.cancel(AGENT, task.task_id) == AuthFailed("a2a_http_401")
        assert await client.find(AGENT, task.context_id, "m") == AuthFailed("a2a_http_401")
        token.unlink()
        assert await client.send(refused) == AuthFailed("a2a_token_unreadable")
        token.write_text(RIGHT)
        assert isinstance(await client.send(accepted), Task)
    assert "secret" not in caplog.text + "".join(capfd.readouterr())
    assert guarded.starts(accepted.message_id) == 1
    assert guarded.starts(refused.message_id) == 0


async def test_token_that_would_be_two_headers_is_not_sent(guarded, tmp_path):
    token = tmp_path / "token"
    token.write_bytes(b"a\r\nX-Evil: 1")
    async with agents(guarded.url, token_file=token) as client:
        assert await client.card(AGENT) == AuthFailed("a2a_token_unreadable")


@pytest.mark.suite("quick")
async def test_the_user_header_is_escaped(client, peer):
    message = submission("echo", user="@ann:example.org\r\nX-Evil: 1")
    assert isinstance(await client.send(message), Task)
    [effect] = [entry for entry in peer.effects if entry.get("message_id") == message.message_id]
    assert effect["user"] == "@ann:example.org%0D%0AX-Evil:%201"


async def test_only_a_valid_traceparent_is_passed_on(proxied, proxy):
    valid = "00-" + "a" * 32 + "-" + "b" * 16 + "-01"
    rule = proxy.arm(f"traceparent: {valid}".encode(), Fault.HOLD_ANSWER)
    proxy.release()
    for traceparent in (valid, "00-a\r\nX-Evil: 1"):
        await start_task(proxied, "echo", traceparent=traceparent)
    assert rule.hits == 1


SCHEMES = {
    "1.0": {
        "securitySchemes": {
            "key": {"apiKeySecurityScheme": {"location": "header", "name": "X-Key"}},
            "idp": {"oauth2SecurityScheme": {"flows": {"clientCredentials": {"tokenUrl": "/t"}}}},
        },
        "securityRequirements": [{"schemes": {"idp": {"list": ["ask", "read"]}}}],
    },
    "0.3": {
        "securitySchemes": {
            "key": {"type": "apiKey", "in": "header", "name": "X-Key"},
            "idp": {"type": "oauth2", "flows": {"clientCredentials": {"tokenUrl": "/t"}}},
        },
        "security": [{"idp": ["ask", "read"]}],
    },
}


@contextlib.asynccontextmanager
async def secured_agent(card, *, basic=True):
    """An agent with its own token endpoint. Yields its URL, the issued tokens and its calls."""
    tokens, calls = [], []

    async def handle(request):
        if request.method == "GET":
            return web.json_response({"name": "a", "url": "/rpc"} | card)
        header = request.headers.get("Authorization", "")
        if request.path == "/t":
            form = dict(await request.post())
            secret = aiohttp.BasicAuth.decode(header).password if basic and header else None
            if form.pop("client_secret", secret) != RIGHT:
                return web.Response(status=401)
            if form.get("scope") != "ask read":
                return web.json_response({"access_token": "reads-only-the-card"})
            tokens.append(f"secret-{len(tokens)}")
            return web.json_response({"access_token": tokens[-1], "expires_in": 3600})
        if header.endswith("reads-only-the-card"):
            return web.Response(status=403)
        if request.headers.get("X-Key") != RIGHT and header.removeprefix("Bearer ") not in tokens:
            return web.Response(status=401)
        calls.append(await request.json())
        result = {"kind": "message", "parts": [{"text": "hi"}]}
        return web.json_response({"jsonrpc": "2.0", "id": calls[-1]["id"], "result": result})

    async with RawTestServer(handle) as server:
        yield str(server.make_url("/")), tokens, calls


@pytest.fixture
def secret_file(tmp_path):
    (tmp_path / "secret").write_text(f"{RIGHT}\n")
    return tmp_path / "secret"


@pytest.mark.suite("quick")
@pytest.mark.parametrize("version", SCHEMES)
async def test_an_api_key_goes_into_the_declared_header(secret_file, version):
    async with (
        secured_agent(SCHEMES[version]) as (url, _, _),
        agents(url, api_key_file=secret_file) as client,
    ):
        assert (await client.send(submission("hi"))).text == "hi"
    async with secured_agent({}) as (url, _, _):
        async with agents(url, api_key_file=secret_file) as client:
            assert await client.send(submission("hi")) == AuthFailed("a2a_api_key_undeclared")
        async with agents(url, api_key_file=secret_file, api_key_header="X-Key") as client:
            assert (await client.send(submission("hi"))).text == "hi"


@pytest.mark.suite("quick")
@pytest.mark.parametrize(("version", "basic"), [("1.0", True), ("0.3", False)])
async def test_an_oauth_token_is_cached_and_renewed(secret_file, version, basic, caplog, capfd):
    caplog.set_level(logging.DEBUG)
    async with (
        secured_agent(SCHEMES[version], basic=basic) as (url, tokens, calls),
        agents(url, oauth=OAuthClient("bridge", secret_file)) as client,
    ):
        for _ in range(2):
            assert (await client.send(submission("hi"))).text == "hi"
        assert len(tokens) == 1
        tokens[0] = "revoked"
        assert (await client.send(submission("hi"))).text == "hi"
        tokens[1] = "revoked"
        secret_file.write_text(WRONG)
        assert await client.send(submission("hi")) == AuthFailed("a2a_oauth_refused")
    assert len(calls) == 3
    assert "secret" not in caplog.text + "".join(capfd.readouterr())


@pytest.mark.suite("quick")
async def test_a_card_cannot_send_the_client_secret_to_a_socket(secret_file, proxy):
    flows = {"clientCredentials": {"tokenUrl": proxy.url}}
    async with (
        secured_agent({"securitySchemes": {"idp": {"flows": flows}}}) as (url, _, _),
        agents(url, oauth=OAuthClient("bridge", secret_file)) as client,
    ):
        assert await client.send(submission("hi")) == AuthFailed("a2a_oauth_undeclared")
    assert proxy.connections == 0


@pytest.mark.suite("ci")
async def test_the_cards_scopes_apply_with_a_configured_token_url(secret_file):
    async with secured_agent(SCHEMES["1.0"]) as (url, tokens, _):
        async with agents(url, oauth=OAuthClient("bridge", secret_file, f"{url}t")) as client:
            for _ in range(2):
                assert (await client.send(submission("hi"))).text == "hi"
        assert len(tokens) == 1


@pytest.mark.suite("quick")
async def test_a_key_does_not_follow_a_redirect(secret_file):
    posted = []

    async def redirect(request):
        if request.method == "GET":
            return web.json_response({"name": "a", "url": "/rpc"} | SCHEMES["1.0"])
        posted.append(request.path)
        return web.Response(status=307, headers={"Location": "/moved"})

    async with (
        RawTestServer(redirect) as server,
        agents(str(server.make_url("/")), api_key_file=secret_file) as client,
    ):
        await client.send(submission("hi"))
        await client.watch(AGENT, "task", lambda _: None)
    assert posted == ["/rpc", "/rpc"]
