"""A proxy as companies run it: it needs a password, and opens TLS with its own authority."""

import asyncio
import base64
import contextlib
import ssl
from dataclasses import dataclass, field

from tests.harness.replication import certificates

HOST = "matrix.corral.test"  # only the proxy can reach it


@dataclass
class Proxy:
    url: str = ""
    targets: list = field(default_factory=list)


async def copy(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(65_536):
            writer.write(data)
            await writer.drain()


@contextlib.asynccontextmanager
async def https_proxy(folder, port):
    """Every tunnel leads to the plain HTTP server at this loopback port. Creates `ca.crt`."""
    certificates(folder, names=f"DNS:{HOST}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "node.crt", folder / "node.key")
    proxy, tunnels = Proxy(), []

    async def tunnel(reader, writer):
        tunnels.append(asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            head = await reader.readuntil(b"\r\n\r\n")
            proxy.targets.append(head.split()[1].decode())
            if base64.b64encode(b"user:p@ss") not in head:
                writer.write(b"HTTP/1.1 407 No\r\nContent-Length: 0\r\n\r\n")
                return
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await writer.start_tls(context)
            from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(copy(reader, to_server), copy(from_server, writer))

    with contextlib.closing(await asyncio.start_server(tunnel, "127.0.0.1", 0)) as server:
        proxy.url = f"http://user:p%40ss@127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield proxy
        await asyncio.gather(*tunnels)
