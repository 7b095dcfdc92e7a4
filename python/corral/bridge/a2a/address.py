"""Where an agent and its card are. Imports nothing slow."""

import urllib.parse
from dataclasses import dataclass
from typing import Final

from corral.core.errors import ConfigError

WELL_KNOWN_PATHS: Final = ("/.well-known/agent-card.json", "/.well-known/agent.json")
_PORTS: Final = {"http": 80, "https": 443}
LOOPBACK: Final = frozenset({"localhost", "127.0.0.1", "::1", "0.0.0.0", "::"})  # noqa: S104  never bound


@dataclass(frozen=True, slots=True)
class Address:
    """An HTTP address. `origin` is scheme, host and port, or a dummy for a Unix socket."""

    origin: str
    path: str  # starts with "/" and includes the query
    socket: str | None = None

    @classmethod
    def parse(cls, url: str) -> "Address":
        """Parse `http://…`, `https://…` or `unix:/path/of/socket:/path/of/url` (percent-encoded).

        Raises `ConfigError` for any other form, or a URL with a user, password or fragment.
        """
        if any(ord(char) <= 0x20 or 0x7F <= ord(char) <= 0x9F for char in url):
            raise ConfigError("an agent's URL must have no blanks and no control characters")
        if url.startswith("unix:"):
            socket, _, path = url.removeprefix("unix:").partition(":")
            if not socket.startswith("/"):
                raise ConfigError("a socket's URL must be unix:/path/of/socket:/path/of/url")
            return cls("http://localhost", f"/{path.lstrip('/')}", urllib.parse.unquote(socket))
        try:
            parts = urllib.parse.urlsplit(url)
            host, port = parts.hostname, parts.port
        except ValueError:
            host = port = parts = None
        if parts is None or not host or parts.scheme not in _PORTS:
            raise ConfigError("an agent's URL must begin with http://HOST, https://HOST or unix:/")
        if parts.username is not None or parts.password is not None or parts.fragment:
            raise ConfigError(
                "an agent's URL must hold no user, password or fragment",
                hint="put a bearer token into the agent's token file",
            )
        name = f"[{host}]" if ":" in host else host
        origin = f"{parts.scheme}://{name}:{port or _PORTS[parts.scheme]}"
        query = f"?{parts.query}" if parts.query else ""
        return cls(origin, f"{parts.path or '/'}{query}")

    @property
    def url(self) -> str:
        return self.origin + self.path

    def with_path(self, path: str) -> "Address":
        """Another path of the same server."""
        return Address(self.origin, path, self.socket)

    def resolve_link(self, named: str) -> "Address | None":
        """Resolve a URL from this server's card. Return None if it points to another server.

        A card must not redirect the bearer token. An agent behind a socket is always reached over
        that socket, and all loopback names count as one host.
        """
        try:
            there = Address.parse(urllib.parse.urljoin(self.url, named))
        except (ConfigError, ValueError):
            return None
        if self.socket is not None or _same_server(self.origin, there.origin):
            return self.with_path(there.path)
        return None


def _same_server(origin: str, other: str) -> bool:
    if origin == other:
        return True
    here, there = urllib.parse.urlsplit(origin), urllib.parse.urlsplit(other)
    both_loopback = here.hostname in LOOPBACK and there.hostname in LOOPBACK
    return both_loopback and (here.scheme, here.port) == (there.scheme, there.port)
