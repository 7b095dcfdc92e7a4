"""The rules of an isolated sandbox's proxy, with a stub resolver and servers on loopback."""

import asyncio
import contextlib
import json
import socket

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from corral.local.stack.own_agent import Chat
from corral.runner.network import apis, hosts, placeholders, policy, proxy, refusals
from corral.runner.network.hosts import Host
from corral.runner.network.launch import isolate_command
from corral.runner.network.plan import Egress, NetworkPlan
from corral.runner.network.spec import SPEC_VARIABLE
from tests.harness import https_proxy

KEY = "the-real-key-1234"
PUBLIC = "192.88.99.7"  # never dialled


@pytest.fixture(autouse=True)
def names(monkeypatch, blockbuster):
    """Each name resolves once."""
    blockbuster.deactivate()
    table = {}
    monkeypatch.setattr(policy, "resolve_host", lambda host: table.pop(host.name))
    return table


@pytest.fixture
def build_spec(tmp_path):
    def build(*allowed, command=("agent",), **variables):
        plan = NetworkPlan(records=tmp_path / "scout", hosts=allowed)
        egress = Egress(granted=tmp_path / "granted")
        return json.loads(isolate_command(plan, [], command, variables, egress)[1][SPEC_VARIABLE])

    return build


@pytest.fixture
async def server():
    async def handle(request):
        made.requests.append((request.path_qs, request.headers, await request.read()))
        if request.path.endswith("cut"):
            response = web.StreamResponse()
            await response.prepare(request)
            await response.write(b"first")
            await made.gate.wait()
            request.transport.close()
            return response
        status = int(request.query.get("status", 200))
        text = str(request.headers) if status > 200 else "served"
        return web.Response(status=status, text=text, headers={"Location": "/v1/other"})

    async with RawTestServer(handle) as made:
        made.requests = []
        made.gate = asyncio.Event()
        yield made


@contextlib.asynccontextmanager
async def serving(spec):
    """Yield a function that sends a request, and returns the response's stream."""
    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as writers:
        address = listener.getsockname()
        for route in spec["routes"]:
            route["port"] = address[1]

        async def send(line, *headers, body=""):
            reader, writer = await asyncio.open_connection(*address)
            writers.callback(writer.close)
            head = [f"{line} HTTP/1.1", "Host: other.example", "Connection: close", *headers]
            writer.write("\r\n".join([*head, "", body]).encode())
            return reader

        made = proxy._Proxy(spec)
        task = asyncio.create_task(made.serve({listener: listener.getsockname()}))
        yield send
        task.cancel()
        await asyncio.wait([task])
        await made._load_forwarder()._http.close()


async def read(sending):
    return (await (await sending).read()).decode()


@pytest.mark.parametrize(
    "text",
    ["a\0.example.org", "a.org\n", "a@b.org", "a.org/", "a..org", "a.org:65536", "K\u212a.org"],
)
def test_a_name_with_two_readings_is_invalid(text):
    assert hosts.parse_host(text) is None
    assert hosts.parse_host("A.org.:22") == Host("a.org", 22)


@pytest.mark.parametrize(
    "address",
    ["127.0.0.1", "10.0.0.1", "169.254.1.1", "100.64.0.1", "::", "fd00::1", "64:ff9b::a00:1"],
)
async def test_only_an_exact_entry_opens_a_private_address(build_spec, names, tmp_path, address):
    (tmp_path / "granted").write_text('{"hosts": ["granted.test"]}')
    rules = policy.Policy(build_spec("*.wild.test", "exact.test"))
    for name in ("a.wild.test", "granted.test"):
        names[name] = [PUBLIC]
        assert (await rules.admit(Host(name))).addresses == [PUBLIC]
        names[name] = [PUBLIC, address]
        with pytest.raises(policy.ProxyError, match=policy.PRIVATE):
            await rules.admit(Host(name))
    names["exact.test"] = [address]
    assert (await rules.admit(Host("exact.test"))).addresses == [address]


async def test_a_refused_name_is_listed_and_never_resolved(build_spec, tmp_path):
    (tmp_path / "granted").write_text('{"hosts": ["api.anthropic.com"]}')
    rules = policy.Policy(build_spec("*.wild.test", "*.anthropic.com", ANTHROPIC_API_KEY=KEY))
    refused = hosts.parse_hosts(["wild.test", "xwild.test", "a.wild.test:22", "api.anthropic.com."])
    for host in refused:
        with pytest.raises(policy.ProxyError):
            await rules.admit(host)
    assert refusals.take_refusals(tmp_path / "scout.refused") == refused


async def test_the_checked_address_is_dialled(build_spec, names, server):
    host = f"git.test:{server.port}"
    async with serving(build_spec(host)) as send:
        for line, body in (
            (f"CONNECT {host}", "GET / HTTP/1.0\r\n\r\n"),
            (f"GET http://{host}", ""),
        ):
            names["git.test"] = ["127.0.0.2", "127.0.0.1"]
            assert (await read(send(line, body=body))).endswith("served")
        assert policy.NOT_ALLOWED in await read(send(f"GET http://127.0.0.1:{server.port}/"))
    assert server.requests[-1][1]["Host"] == host


async def test_the_api_gets_only_the_operators_credential(build_spec, server):
    url = f"http://127.0.0.1:{server.port}/v1"
    spec = build_spec(ANTHROPIC_BASE_URL=url, ANTHROPIC_API_KEY="x", CLAUDE_CODE_OAUTH_TOKEN=KEY)
    token = f"Authorization: Bearer {placeholders.name_placeholder('CLAUDE_CODE_OAUTH_TOKEN')}"
    foreign = [f"{name}: theirs" for name in ("x-api-key", "X-Goog-Api-Key", "Api-Key", "Cookie")]
    async with serving(spec) as send:
        line = "POST /v1/files?%6bey=theirs&beta=1"
        assert "served" in await read(send(line, token, *foreign, "Content-Length: 2", body="hi"))
        for line in ("TRACE /v1", "GET /v1x", "GET /v1/%2e%2e/admin", f"GET {url}"):
            assert "403 Method or path" in await read(send(line))
        redirect = await read(send("GET /v1?status=307", token))
    (path, headers, body), _ = server.requests
    assert (path, headers["Authorization"], body) == ("/v1/files?beta=1", f"Bearer {KEY}", b"hi")
    assert "theirs" not in str(headers)
    assert "Bearer corral-dummy-key" in redirect
    assert KEY not in redirect


async def test_a_response_streams_and_a_cut_one_stays_cut(build_spec, server):
    spec = build_spec(OPENAI_BASE_URL=f"http://127.0.0.1:{server.port}", OPENAI_API_KEY=KEY)
    async with serving(spec) as send:
        response = await send("GET /cut")
        assert b"chunked" in await response.readuntil(b"first\r\n")
        server.gate.set()
        assert await response.read() == b""


async def test_connections_and_headers_have_limits(build_spec, names, server, monkeypatch):
    host = f"git.test:{server.port}"
    names["git.test"] = ["127.0.0.1"]
    async with serving(build_spec(host)) as send:
        assert " 431 " in await read(send(f"CONNECT {host}", "X: " + "x" * 65_536))
        tunnel = await send(f"CONNECT {host}", body="GET /cut HTTP/1.0\r\n\r\n")
        await tunnel.readuntil(b"first")
        monkeypatch.setattr(proxy, "CONNECTIONS_MAX", 1)
        assert b" 503 " in await (await send(f"CONNECT {host}")).readline()
        server.gate.set()
        await tunnel.read()


async def test_the_operators_proxy_is_used_and_tls_verified(
    build_spec, server, tmp_path, monkeypatch
):
    async with https_proxy.https_proxy(tmp_path / "tls", server.port) as company:
        monkeypatch.setenv("https_proxy", company.url)
        async with serving(build_spec("git.test")) as send:
            assert " 200 " in await read(send("CONNECT git.test:443", body="no handshake"))
        spec = build_spec(OPENAI_BASE_URL=f"https://{https_proxy.HOST}", OPENAI_API_KEY=KEY)
        async with serving(spec) as send:
            assert "certificate is not trusted" in await read(send("GET /"))
    assert company.targets == ["git.test:443", f"{https_proxy.HOST}:443"]
    assert not server.requests


OWN = "https://llm.test/v1"


@pytest.mark.parametrize(
    "given",
    [
        {"OPENAI_BASE_URL": OWN},
        {"command": Chat(OWN, "small").build_command()},
        {"CODEX_CONFIG": json.dumps({"openai_base_url": OWN})},
        {
            "CODEX_CONFIG": json.dumps(
                {"model_providers": {"a": {"base_url": OWN, "env_key": "OPENAI_API_KEY"}}}
            )
        },
        {
            "OPENCODE_CONFIG_CONTENT": json.dumps(
                {"provider": {"openai": {"options": {"baseURL": OWN}}}}
            )
        },
    ],
)
def test_a_key_for_the_operators_server_goes_nowhere_else(tmp_path, given):
    variables = given | {"OPENAI_API_KEY": KEY}
    command = variables.pop("command", ["agent"])
    command, inside = isolate_command(
        NetworkPlan(records=tmp_path), [], command, variables, Egress()
    )
    (route,) = json.loads(inside.pop(SPEC_VARIABLE))["routes"]
    assert route["origin"] == "https://llm.test"
    assert "llm.test" not in f"{command} {inside}"
    assert f"http://127.0.0.1:{route['port']}/v1" in f"{command} {inside}"


def test_only_the_operators_login_opens_the_vendors_hosts(tmp_path):
    plan = NetworkPlan(records=tmp_path / "scout", provider="openai")
    host = Host("chatgpt.com")
    before = apis.find_reach(plan, ["agent"], {})
    assert not before.is_open(host)
    assert not before.can_grant(host)
    (tmp_path / "scout.login").touch()
    assert apis.find_reach(plan, ["agent"], {}).is_open(host)
    assert not apis.find_reach(plan, ["agent"], {"OPENAI_API_KEY": KEY}).allowed
