"""Carry a connection's bytes to an allowed host: after a CONNECT request, or for a relayed port."""

import asyncio
import base64
import contextlib
import re
import socket
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote, urlsplit

from corral.runner.network.hosts import Host, parse_host
from corral.runner.network.policy import Destination, Policy, ProxyError

HEAD_MAX_BYTES: Final = 64 * 1024
HEAD_TIMEOUT_S: Final = 30.0
CONNECT_TIMEOUT_S: Final = 30.0
NEXT_ADDRESS_S: Final = 3.0  # for a connection, if the host has another address
HALF_CLOSED_MAX_S: Final = 600.0  # for the rest of a response, once the client has sent everything
CHUNK_BYTES: Final = 256 * 1024
_CONNECT: Final = re.compile(r"CONNECT (\S+) HTTP/1\.[01]")
_STATUS: Final = re.compile(r"HTTP/1\.[01] (\d{3})")

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def serve_tunnel(policy: Policy, connection: socket.socket, relay: Host | None) -> None:
    """Without a `relay`, the client names its host in a CONNECT request."""
    reader, writer = await asyncio.open_connection(sock=connection, limit=HEAD_MAX_BYTES)
    with contextlib.closing(writer):
        try:
            upstream = await _connect(policy, relay or await _read_target(reader))
        except ProxyError as error:
            if relay is None:
                writer.write(format_error(error))
            return
        if relay is None:
            writer.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
        await _exchange((reader, writer), upstream)


def format_error(error: ProxyError) -> bytes:
    lines = [f"HTTP/1.1 {error.status.value} {error}", "Content-Length: 0", "Connection: close"]
    return "\r\n".join([*lines, "", ""]).encode()


async def _read_target(reader: asyncio.StreamReader) -> Host | None:
    match = _CONNECT.fullmatch(await _read_head(reader))
    return parse_host(match[1]) if match else None


async def _read_head(reader: asyncio.StreamReader) -> str:
    """Consume the head of a request or response, and return its first line, or nothing."""
    try:
        async with asyncio.timeout(HEAD_TIMEOUT_S):
            head = await reader.readuntil(b"\r\n\r\n")
    except asyncio.LimitOverrunError:
        raise ProxyError(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE) from None
    except OSError, EOFError:
        return ""
    return head.partition(b"\r\n")[0].decode("latin-1")


async def _connect(policy: Policy, host: Host | None) -> Streams:
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            destination = await policy.admit(host)
            if destination.proxy:
                return await _dial_through(destination.proxy, destination.host)
            return await _dial(destination)
    except OSError:  # includes the timeout
        raise ProxyError(HTTPStatus.BAD_GATEWAY, "Host unreachable") from None


async def _dial(destination: Destination) -> Streams:
    *earlier, last = destination.addresses
    for address in earlier:
        with contextlib.suppress(OSError):
            async with asyncio.timeout(NEXT_ADDRESS_S):
                return await asyncio.open_connection(address, destination.host.port)
    return await asyncio.open_connection(last, destination.host.port)


async def _dial_through(proxy: str, host: Host) -> Streams:
    url = urlsplit(proxy)
    has_tls = url.scheme == "https"
    lines = [f"CONNECT {host.authority} HTTP/1.1", f"Host: {host.authority}"]
    if url.username:
        login = unquote(f"{url.username}:{url.password or ''}").encode()
        lines.append(f"Proxy-Authorization: Basic {base64.b64encode(login).decode()}")
    port = url.port or (443 if has_tls else 80)
    reader, writer = await asyncio.open_connection(url.hostname, port, ssl=has_tls)
    with contextlib.ExitStack() as undo:
        undo.callback(writer.close)
        writer.write("\r\n".join([*lines, "", ""]).encode())
        match = _STATUS.match(await _read_head(reader))
        status = match[1] if match else "no HTTP"
        if not status.startswith("2"):
            raise ProxyError(HTTPStatus.BAD_GATEWAY, f"The operator's proxy responds with {status}")
        undo.pop_all()
    return reader, writer


async def _exchange(client: Streams, upstream: Streams) -> None:
    """Copy in both directions. One goes on after the other's end, but not after its error."""
    copies = [
        asyncio.create_task(_copy(client[0], upstream[1])),
        asyncio.create_task(_copy(upstream[0], client[1])),
    ]
    try:
        done, pending = await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
        if pending and done.pop().result():
            await asyncio.wait(pending, timeout=HALF_CLOSED_MAX_S)
    finally:
        upstream[1].close()
        for copy in copies:
            copy.cancel()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
    """Return whether the end of the stream was passed on."""
    with contextlib.suppress(OSError):
        while chunk := await reader.read(CHUNK_BYTES):
            writer.write(chunk)
            await writer.drain()
        if writer.can_write_eof():
            writer.write_eof()
            return True
    return False
