"""HTTP sessions that use the environment's proxy, and the causes of their failures."""

import functools
import ssl
from typing import Any, Final, NamedTuple

import aiohttp
from yarl import URL

from corral.core.http import probe
from corral.core.http.proxies import CERTIFICATE_HINT, ProxyUrlError, find_proxy
from corral.core.shapes import parse_object

_PROXY_HINT: Final = "check HTTPS_PROXY and HTTP_PROXY, or add the host to NO_PROXY"


class Cause(NamedTuple):
    code: str
    text: str
    hint: str


@functools.cache
def _load_tls_context() -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.set_alpn_protocols(["http/1.1"])
    return context


class VerifiedRequest(aiohttp.ClientRequest):
    """Reads the CA bundle when the process first needs it. See `core.imports.hide_ca_bundle`."""

    def __init__(self, method: str, url: URL, **options: Any) -> None:
        proxy = options.get("proxy")
        has_tls = url.scheme == "https" or (proxy and proxy.scheme == "https")
        if has_tls and options.get("ssl", True) is True:
            options["ssl"] = _load_tls_context()
        super().__init__(method, url, **options)


class _ProxiedRequest(VerifiedRequest):
    """aiohttp's `trust_env` would also proxy loopback, and send the passwords in ~/.netrc."""

    def __init__(self, method: str, url: URL, **options: Any) -> None:
        try:
            proxy = find_proxy(str(url))
            options["proxy"] = URL(proxy) if proxy else None
        except ProxyUrlError as error:
            raise aiohttp.ClientConnectionError(error.strerror) from error
        super().__init__(method, url, **options)


def open_session(
    timeout: aiohttp.ClientTimeout, *, connections_max: int = 100
) -> aiohttp.ClientSession:
    """The proxy is chosen again after each redirect. `connections_max=0` sets no limit."""
    connector = aiohttp.TCPConnector(limit=connections_max)
    return aiohttp.ClientSession(
        timeout=timeout, connector=connector, request_class=_ProxiedRequest
    )


async def fetch_probe(url: str, token: str) -> probe.Probe:
    """Like `probe.fetch`, but through the proxy."""
    headers = {"Authorization": f"Bearer {token}"}
    try:
        async with (
            open_session(aiohttp.ClientTimeout(total=probe.TIMEOUT_S)) as http,
            http.get(url, headers=headers, allow_redirects=False) as response,
        ):
            return probe.Probe(response.status, parse_object(await response.read()))
    except (aiohttp.ClientError, TimeoutError, ValueError) as error:
        cause = find_cause(error)
        return probe.Probe(error=cause.text if cause else type(error).__name__)


def find_cause(error: BaseException | None) -> Cause | None:
    """Return None unless a certificate or the proxy is at fault. The cause quotes no URL."""
    match error:
        case None:
            return None
        case aiohttp.ClientConnectorCertificateError():
            return find_cause(error.certificate_error)
        case ssl.SSLCertVerificationError():
            text = f"the TLS certificate is not trusted: {error.verify_message}"
            return Cause("certificate_invalid", text, CERTIFICATE_HINT)
        case aiohttp.ClientHttpProxyError():
            return Cause(
                "proxy_failed", f"the proxy responds with HTTP {error.status}", _PROXY_HINT
            )
        case aiohttp.ClientProxyConnectionError():
            return Cause("proxy_failed", "the proxy does not respond", _PROXY_HINT)
        case ProxyUrlError():
            return Cause("proxy_failed", str(error.strerror), _PROXY_HINT)
    return find_cause(error.__cause__)
