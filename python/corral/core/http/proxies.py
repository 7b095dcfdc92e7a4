"""The proxy and the certificate authorities that the environment names."""

import contextlib
import ipaddress
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, urlsplit

_PROXY_VARIABLES: Final = ("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY")
PATH_VARIABLES: Final = ("SSL_CERT_FILE", "SSL_CERT_DIR")
VARIABLES: Final = (*_PROXY_VARIABLES, *map(str.lower, _PROXY_VARIABLES), *PATH_VARIABLES)
CERTIFICATE_HINT: Final = (
    "renew the certificate, or set SSL_CERT_FILE to a file with its authority's certificate"
)


class ProxyUrlError(OSError):
    """The message omits the URL, which may hold a password."""


def collect_variables(saved: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the variables for another process, which has another working directory.

    One that is not set here keeps its `saved` value. An empty one is removed.
    """
    variables = {name: os.environ[name] for name in VARIABLES if name in os.environ}
    for name in PATH_VARIABLES:
        if value := variables.get(name):
            paths = value.split(os.pathsep) if name == "SSL_CERT_DIR" else [value]
            variables[name] = os.pathsep.join(str(Path(path).absolute()) for path in paths if path)
    if saved:
        # A variable that is set here replaces the saved one in both upper and lower case.
        replaced = {name.upper() for name in variables}
        for name in VARIABLES:
            if name.upper() not in replaced:
                variables[name] = saved.get(name, "")
    return {name: value for name, value in variables.items() if value}


def find_proxy(url: str) -> str | None:
    """Return the proxy's URL, or None for a direct connection. Raises `ProxyUrlError`."""
    target = urlsplit(url)
    variable = f"{target.scheme}_proxy"
    proxy = _read_variable(variable)
    if not proxy or _is_exempt(target):
        return None
    if "://" not in proxy:
        proxy = f"http://{proxy}"
    with contextlib.suppress(ValueError):
        parts = urlsplit(proxy)
        if parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0:
            return proxy
    raise ProxyUrlError(0, f"{variable.upper()} is not an http:// or https:// URL")


def _read_variable(name: str) -> str:
    return (os.environ.get(name) or os.environ.get(name.upper(), "")).strip()


def _is_exempt(target: SplitResult) -> bool:
    host = (target.hostname or "").rstrip(".")
    default_port = 443 if target.scheme == "https" else 80
    port = target.port or default_port
    this_machine = ["localhost", "127.0.0.0/8", "::ffff:127.0.0.0/104", "0.0.0.0/32", "::/127"]
    listed = _read_variable("no_proxy").lower().replace(",", " ").split()
    return any(_matches_entry(host, port, entry) for entry in this_machine + listed)


def _matches_entry(host: str, port: int, entry: str) -> bool:
    """An entry is `*`, a domain, an address or a network, with an optional port."""
    name = entry.removesuffix(f":{port}").strip("[]")
    with contextlib.suppress(ValueError):
        return ipaddress.ip_address(host) in ipaddress.ip_network(name, strict=False)
    return name == "*" or f".{host}".endswith("." + name.strip("*."))
