"""Accept the connections of one sandbox, on the sockets that it has passed out."""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Mapping
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from corral.runner.network import tunnels
from corral.runner.network.binding import Endpoint
from corral.runner.network.hosts import Host
from corral.runner.network.policy import Policy, ProxyError
from corral.runner.network.spec import FORGE_PORT, LOOPBACK, Spec

if TYPE_CHECKING:
    from corral.runner.network.forwarding import ForgeHandler, Forwarder

CONNECTIONS_MAX: Final = 256  # on each port, so that downloads cannot keep out the model's calls
ACCEPT_RETRY_S: Final = 0.1
_FULL: Final = ProxyError(HTTPStatus.SERVICE_UNAVAILABLE, f"Over {CONNECTIONS_MAX} connections")


def run_proxy(
    spec: Spec,
    listeners: Mapping[socket.socket, Endpoint],
    serve_forge: ForgeHandler | None = None,
) -> None:
    logging.disable()  # a library's message could quote a request
    asyncio.run(_Proxy(spec, serve_forge).serve(listeners))


class _Proxy:
    def __init__(self, spec: Spec, serve_forge: ForgeHandler | None = None) -> None:
        self._serve_forge = serve_forge
        self._spec = spec
        self._policy = Policy(spec)
        self._relays = {
            (relay["address"], relay["port"]): Host(relay["name"], relay["port"])
            for relay in spec["relays"]
        }
        self._forwarder: Forwarder | None = None

    async def serve(self, listeners: Mapping[socket.socket, Endpoint]) -> None:
        await asyncio.gather(*map(self._accept, listeners, listeners.values(), strict=True))

    def _load_forwarder(self) -> Forwarder:
        """aiohttp takes long to import, and a tunnel does not need it."""
        from corral.runner.network.forwarding import Forwarder

        if self._forwarder is None:
            spec = self._spec
            self._forwarder = Forwarder(self._policy, spec["api_errors"], spec.get("meter"))
        return self._forwarder

    async def _accept(self, listener: socket.socket, endpoint: Endpoint) -> None:
        listener.setblocking(False)
        tasks: dict[socket.socket, asyncio.Task[None]] = {}
        while True:
            try:
                connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            except OSError:  # such as a lack of descriptors
                await asyncio.sleep(ACCEPT_RETRY_S)
                continue
            tasks = {other: task for other, task in tasks.items() if other.fileno() >= 0}
            if len(tasks) < CONNECTIONS_MAX:
                tasks[connection] = asyncio.create_task(
                    self._serve_connection(endpoint, connection)
                )
            else:
                with connection, contextlib.suppress(OSError):
                    connection.send(tunnels.format_error(_FULL))

    async def _serve_connection(self, endpoint: Endpoint, connection: socket.socket) -> None:
        routes = [route for route in self._spec["routes"] if (LOOPBACK, route["port"]) == endpoint]
        relay = self._relays.get(endpoint)
        try:
            if self._serve_forge and endpoint == (LOOPBACK, FORGE_PORT):
                create = self._load_forwarder().create_forge_protocol
                factory = partial(create, self._serve_forge, self._spec["forge"])
                await asyncio.get_running_loop().connect_accepted_socket(factory, connection)
            elif not routes and (relay or await _peek(connection) == b"C"):  # as in CONNECT
                await tunnels.serve_tunnel(self._policy, connection, relay)
            else:
                factory = partial(self._load_forwarder().create_protocol, routes)
                await asyncio.get_running_loop().connect_accepted_socket(factory, connection)
        except OSError:
            connection.close()


async def _peek(connection: socket.socket) -> bytes:
    """Return the first byte without consuming it."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(connection, readable.set)
    try:
        await asyncio.wait_for(readable.wait(), tunnels.HEAD_TIMEOUT_S)
    finally:
        loop.remove_reader(connection)
    return connection.recv(1, socket.MSG_PEEK)
