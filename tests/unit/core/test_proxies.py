"""Which requests take the environment's proxy, and what a failure says."""

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from corral.bridge.account.discovery import check_homeserver, discover_homeserver
from corral.core.errors import UnavailableError
from corral.core.http import client, proxies
from corral.local.servers.ports import free_port
from tests.harness.https_proxy import HOST, https_proxy


@pytest.fixture(autouse=True)
def _no_variables(monkeypatch):
    for name in proxies.VARIABLES:
        monkeypatch.delenv(name, raising=False)


@pytest.mark.parametrize(
    ("host", "no_proxy", "is_direct"),
    [
        ("example.org", "", False),
        ("localhost.example.org", "", False),
        ("127.0.0.1.example.org", "", False),
        ("LOCALHOST.:8448", "", True),
        ("matrix.localhost", "", True),
        ("127.8.0.1", "other.test", True),
        ("[::1]:8008", "", True),
        ("[::ffff:127.0.0.1]", "", True),
        ("example.org", "*", True),
        ("m.example.org", "a.test, .Example.org", True),
        ("m.example.org", "*.example.org", True),
        ("myexample.org", "example.org,,.", False),
        ("example.org", "example.org:443", True),
        ("example.org:8448", "example.org:443", False),
        ("192.0.2.7", "192.0.2.0/24", True),
        ("192.0.2.7", "192.0.2.70", False),
        ("[2001:db8::1]", "[2001:db8::1]:443", True),
    ],
)
def test_loopback_and_listed_hosts_take_no_proxy(monkeypatch, host, no_proxy, is_direct):
    monkeypatch.setenv("HTTPS_PROXY", "proxy.test:3128")
    monkeypatch.setenv("no_proxy", no_proxy)
    expected = None if is_direct else "http://proxy.test:3128"
    assert proxies.find_proxy(f"https://{host}/path") == expected
    assert proxies.find_proxy(f"http://{host}/path") is None


def test_saved_variables_stay_until_they_are_replaced_or_emptied(monkeypatch, tmp_path):
    saved = {"https_proxy": "old", "HTTP_PROXY": "old", "NO_PROXY": "kept", "API_KEY": "other"}
    monkeypatch.chdir(tmp_path)
    for name, value in {"HTTPS_PROXY": "new", "HTTP_PROXY": "", "SSL_CERT_FILE": "ca"}.items():
        monkeypatch.setenv(name, value)
    expected = {"HTTPS_PROXY": "new", "NO_PROXY": "kept", "SSL_CERT_FILE": str(tmp_path / "ca")}
    assert proxies.collect_variables(saved) == expected


async def test_a_redirect_to_loopback_leaves_the_proxy_and_its_password(monkeypatch):
    async def list_headers(request):
        return web.json_response(list(request.headers))

    async def redirect(request):
        assert "Proxy-Authorization" in request.headers
        return web.Response(status=302, headers={"Location": str(local.make_url("/"))})

    async with (
        RawTestServer(list_headers) as local,
        RawTestServer(redirect) as proxy,
        client.open_session(aiohttp.ClientTimeout()) as http,
    ):
        monkeypatch.setenv("HTTP_PROXY", f"http://user:pass@127.0.0.1:{proxy.port}")
        async with http.get(f"http://{HOST}/") as response:
            assert not {"Authorization", "Proxy-Authorization"} & set(await response.json())


async def test_a_failure_names_the_certificate_or_the_proxy_but_no_password(monkeypatch, tmp_path):
    closed = free_port()
    async with https_proxy(tmp_path / "tls", closed) as proxy:
        for url, cause in {
            proxy.url: "TLS certificate is not trusted: unable to get local issuer",
            proxy.url.replace("p%40ss", "sesame"): "the proxy responds with HTTP 407",
            f"http://user:sesame@127.0.0.1:{closed}": "the proxy does not respond",
            f"socks5://user:sesame@127.0.0.1:{closed}": "HTTPS_PROXY is not an http://",
            "http://user:sesame@127.0.0.1:port": "HTTPS_PROXY is not an http://",
        }.items():
            monkeypatch.setenv("HTTPS_PROXY", url)
            with pytest.raises(UnavailableError, match=cause) as raised:
                await discover_homeserver(HOST)
            assert "sesame" not in str(raised.value)
            with pytest.raises(UnavailableError, match=cause):
                await check_homeserver(f"https://{HOST}")
            assert cause in (await client.fetch_probe(f"https://{HOST}", "token")).error
