"""Where an agent and its card are. Imports nothing slow."""

import re
import urllib.parse
from dataclasses import dataclass, replace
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
    fingerprint: bytes | None = None  # SHA-256 of the only certificate to accept

    @classmethod
    def parse(cls, url: str) -> Address:
        """Parse `http://…`, `https://…` or `unix:/path/of/socket:/path/of/url` (percent-encoded).

        An `https:` URL may end in `#sha256=FINGERPRINT`. Raises `ConfigError` for any other form,
        or a URL with a user, password or another fragment.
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
            host = parts.hostname
            port = parts.port
        except ValueError:
            parts = None
            host = None
            port = None
        if parts is None or not host or parts.scheme not in _PORTS:
            raise ConfigError("an agent's URL must begin with http://HOST, https://HOST or unix:/")
        fingerprint = _parse_fingerprint(parts)
        has_login = parts.username is not None or parts.password is not None
        if has_login or (parts.fragment and not fingerprint):
            raise ConfigError(
                "an agent's URL must hold no user, password or fragment",
                hint="put a bearer token into the agent's token file",
            )
        name = f"[{host}]" if ":" in host else host
        origin = f"{parts.scheme}://{name}:{port or _PORTS[parts.scheme]}"
        query = f"?{parts.query}" if parts.query else ""
        return cls(origin, f"{parts.path or '/'}{query}", fingerprint=fingerprint)

    @property
    def url(self) -> str:
        return self.origin + self.path

    def with_path(self, path: str) -> Address:
        """Another path of the same server."""
        return replace(self, path=path)

    def resolve_link(self, named: str) -> Address | None:
        """Resolve a URL from this server's card. Return None if it points to another server.

        A card must not redirect the bearer token. An agent behind a socket is always reached over
        that socket, and all loopback names count as one host.
        """
        try:
            there = Address.parse(urllib.parse.urljoin(self.url, named))
        except ConfigError, ValueError:
            return None
        if self.socket is not None or _same_server(self.origin, there.origin):
            return self.with_path(there.path)
        return None


def _parse_fingerprint(url: urllib.parse.SplitResult) -> bytes | None:
    name, _, value = url.fragment.lower().partition("=")
    if name != "sha256":
        return None
    digits = value.replace(":", "")  # as OpenSSL prints it
    if url.scheme != "https" or not re.fullmatch("[0-9a-f]{64}", digits):
        raise ConfigError(
            "#sha256= in an agent's URL needs https:// and 64 hexadecimal digits",
            hint="copy the whole URL that the agent's machine prints",
        )
    return bytes.fromhex(digits)


def _same_server(origin: str, other: str) -> bool:
    if origin == other:
        return True
    here = urllib.parse.urlsplit(origin)
    there = urllib.parse.urlsplit(other)
    both_loopback = here.hostname in LOOPBACK and there.hostname in LOOPBACK
    return both_loopback and (here.scheme, here.port) == (there.scheme, there.port)
