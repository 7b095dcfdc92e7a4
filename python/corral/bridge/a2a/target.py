"""An agent's address, limits and credentials."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.bridge.a2a.address import LOOPBACK as LOOPBACK  # noqa: PLC0414  re-exported
from corral.bridge.a2a.address import Address as Address  # noqa: PLC0414  re-exported
from corral.bridge.a2a.chunks import Joining
from corral.bridge.a2a.requests import Version
from corral.core import files
from corral.core.errors import ConfigError

TOKEN_MAX_BYTES: Final = 8192

_TOKEN: Final = re.compile(rb"[!-~]+\Z")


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
    input_wait_timeout_s: float | None = None  # like `task_timeout_s`
    unset: frozenset[str] = frozenset()  # the limits above that a gateway's card may replace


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
