"""An agent's address, limits and credentials."""

import re
import urllib.parse
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.bridge.a2a.chunks import Joining
from corral.bridge.a2a.requests import Version
from corral.core import files
from corral.core.errors import ConfigError

TOKEN_MAX_BYTES: Final = 8192

_TOKEN: Final = re.compile(rb"[!-~]+\Z")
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


@dataclass(frozen=True, slots=True)
class OAuthClient:
    """OAuth2 client credentials. An unset URL or scopes are taken from the card."""

    client_id: str
    secret_file: Path
    token_url: str | None = None
    scopes: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class Target:
    """One agent's configuration.

    `url` is the card's URL if it ends in `.json`, and otherwise the base URL for finding the card.
    `endpoint` overrides the card's. `request_timeout_s` limits one HTTP call, not a task.
    `idempotent` makes the bridge trust a card that declares idempotency.
    """

    agent: str
    url: str
    version: Version | None = None  # None: use the card's
    endpoint: str | None = None
    token_file: Path | None = None
    request_timeout_s: float = 60.0
    connect_timeout_s: float = 10.0
    answer_max_bytes: int = 8 * 1024 * 1024
    idempotent: bool = False
    task_timeout_s: float | None = None  # only compared with the card, by `card_checks`
    subscribe: bool | None = None  # None: only with A2A 1.0
    joining: Joining = Joining.AUTO
    api_key_file: Path | None = None
    api_key_header: str | None = None  # None: use the card's
    oauth: OAuthClient | None = None


def read_token(path: Path) -> bytes:
    """Read a bearer token from a file, without surrounding white space. Blocks.

    Raises `ConfigError` if the file is unreadable or does not hold exactly one token. The error
    never quotes the file's content.
    """
    try:
        # The margin is for a byte order mark and white space.
        token = files.read_text(path, 4 * TOKEN_MAX_BYTES).strip(files.PADDING).encode()
    except files.FileError as error:
        raise ConfigError(f"token file {error.message}", hint=error.hint, ids=error.ids) from None
    if len(token) > TOKEN_MAX_BYTES or not _TOKEN.match(token):
        raise ConfigError(
            f"token file {path}: holds no bearer token",
            hint="one line of visible ASCII characters, without the word Bearer",
            ids={"path": str(path)},
        )
    return token
