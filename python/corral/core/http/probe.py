"""One HTTP request for short commands. aiohttp takes longer to import than they take to run."""

import hashlib
import http.client
import json
import socket
import ssl
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import urlsplit

from corral.core.shapes import parse_object

TIMEOUT_S: Final = 5.0
BODY_MAX_BYTES: Final = 64 * 1024


@dataclass(frozen=True, slots=True)
class Probe:
    """`error` says why there is no response. `body` is empty unless it is a JSON object."""

    status: int = 0
    body: Mapping[str, Any] = field(default_factory=dict)
    error: str = ""


def fetch(
    url: str,
    *,
    unix_socket: str | None = None,
    token: str = "",
    fingerprint: bytes | None = None,
    body: Mapping[str, Any] | None = None,
    timeout_s: float | None = None,
) -> Probe:
    """GET `url`, or POST `body` to it as JSON, without following redirects. Blocks.

    `fingerprint` pins the certificate.
    """
    timeout_s = timeout_s or TIMEOUT_S
    try:
        parts = urlsplit(url)
        is_tls = parts.scheme == "https"
        kind = http.client.HTTPSConnection if is_tls else http.client.HTTPConnection
        with closing(kind(parts.netloc, timeout=timeout_s)) as connection:
            if unix_socket is not None:
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.settimeout(timeout_s)
                connection.sock.connect(unix_socket)
            elif fingerprint:
                connection.sock = _connect_unverified(connection.host, connection.port, timeout_s)
                certificate = connection.sock.getpeercert(binary_form=True) or b""
                if hashlib.sha256(certificate).digest() != fingerprint:
                    return Probe(error="its certificate does not match the URL's #sha256=")
            target = f"{parts.path}?{parts.query}" if parts.query else parts.path
            headers = {"Authorization": f"Bearer {token}"} if token else {}
            if body is None:
                connection.request("GET", target, headers=headers)
            else:
                headers["Content-Type"] = "application/json"
                connection.request("POST", target, json.dumps(body).encode(), headers)
            with connection.getresponse() as response:
                return Probe(response.status, parse_object(response.read(BODY_MAX_BYTES)))
    except (OSError, ValueError, http.client.HTTPException) as error:
        return Probe(error=getattr(error, "strerror", None) or type(error).__name__)


def _connect_unverified(host: str, port: int, timeout_s: float) -> ssl.SSLSocket:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with socket.create_connection((host, port), timeout_s) as plain:
        return context.wrap_socket(plain, server_hostname=host)
