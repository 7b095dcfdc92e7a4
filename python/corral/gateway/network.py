"""Accept the gateway's clients on a network address."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Final, NoReturn

from corral.core import logs
from corral.core.errors import UnavailableError
from corral.gateway import certificates
from corral.gateway.addresses import ListenAddress
from corral.gateway.plain_settings import Settings

HANDSHAKES_MAX: Final = 100  # each has a buffer of 256 KiB, and `connections_max` starts later
ACCEPT_RETRY_S: Final = 1.0

Factory = Callable[[], asyncio.BaseProtocol]
_log = logs.get(__name__)


def bind_address(address: ListenAddress) -> socket.socket:
    """Return a listening socket. `[::]` also accepts IPv4. Raises `UnavailableError`."""
    is_ipv6 = address.host.version == 6
    try:
        listener = socket.create_server(
            (str(address.host), address.port),
            family=socket.AF_INET6 if is_ipv6 else socket.AF_INET,
            dualstack_ipv6=is_ipv6 and address.host.is_unspecified and socket.has_dualstack_ipv6(),
        )
    except OSError as error:
        raise UnavailableError(
            f"the gateway cannot listen: {error.strerror}",
            hint="set listen to an address of this machine and a free port above 1023",
        ) from None
    listener.setblocking(False)
    return listener


def build_url(settings: Settings, agent: str) -> str:
    """Return the agent's URL for a bridge on another machine. Blocks."""
    address = settings.address
    if address is None or settings.has_base_url:
        origin = settings.base_url.rstrip("/")
    else:
        scheme = "https" if settings.tls else "http"
        origin = f"{scheme}://{settings.listen}"
        if address.host.is_unspecified:
            origin = f"{scheme}://{socket.gethostname()}:{address.port}"
    url = f"{origin}/a2a/{agent}/"
    if fingerprint := certificates.read_fingerprint(settings):
        url += f"#sha256={fingerprint}"
    return url


@dataclass(frozen=True)
class NetworkListener:
    """A listening socket. Without `tls`, it serves plain HTTP."""

    listener: socket.socket
    tls: ssl.SSLContext | None
    handshake_timeout_s: float

    @contextlib.asynccontextmanager
    async def accepting(self, factory: Factory) -> AsyncIterator[None]:
        """Hand connections to `factory` inside the block, and close the socket afterwards."""
        task = asyncio.create_task(self._accept_forever(factory))
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])
            self.listener.close()

    async def _accept_forever(self, factory: Factory) -> NoReturn:
        """Drop the oldest handshake at the limit, so that silent peers lock nobody out."""
        handshakes: list[asyncio.Task[None]] = []
        async with asyncio.TaskGroup() as group:
            while True:
                try:
                    connection, _ = await asyncio.get_running_loop().sock_accept(self.listener)
                except OSError as error:
                    _log.warning("could not accept a connection; retrying", problem=error.strerror)
                    await asyncio.sleep(ACCEPT_RETRY_S)
                    continue
                handshakes = [task for task in handshakes if not task.done()]
                if len(handshakes) >= HANDSHAKES_MAX:
                    handshakes.pop(0).cancel()
                handshakes.append(group.create_task(self._connect(factory, connection)))
                await asyncio.sleep(0)  # `sock_accept` does not yield while clients are queued

    async def _connect(self, factory: Factory, connection: socket.socket) -> None:
        timeout_s = self.handshake_timeout_s if self.tls else None
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                factory, connection, ssl=self.tls, ssl_handshake_timeout=timeout_s
            )
        except Exception as error:  # one peer must not end the listener
            _log.debug("TLS handshake failed", kind=type(error).__name__)


def open_listener(settings: Settings) -> NetworkListener | None:
    """Listen on the network, if the settings ask for it. Blocks."""
    if settings.address is None:
        return None
    tls = certificates.prepare_context(settings)
    listener = bind_address(settings.address)
    _log.info("listening on the network", url=build_url(settings, "AGENT"))
    return NetworkListener(listener, tls, settings.http_limits.header_timeout_s)
