"""Read the clients' bearer tokens. Blocks. Errors never quote a token."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from corral.core.errors import ConfigError
from corral.core.files import FileError, read_secret

TOKEN_MAX_BYTES: Final = 4_096


def read(files: Mapping[str, Path]) -> dict[str, str]:
    """Return the tokens by client. `ConfigError` if one is invalid or used twice."""
    tokens: dict[str, str] = {}
    for name, path in files.items():
        token = read_token(name, path)
        if token in tokens.values():
            raise ConfigError(
                f"clients.{name}: another client has the same token", ids={"client": name}
            )
        tokens[name] = token
    return tokens


def read_token(name: str, path: Path) -> str:
    """Read one token. Raises `ConfigError` if the file is unreadable or holds no valid token."""
    try:
        token = read_secret(path, 4 * TOKEN_MAX_BYTES, allow_empty=True)
    except FileError as error:
        raise ConfigError(
            f"clients.{name}: {path} {error.problem}", hint=error.hint, ids={"client": name}
        ) from None
    if len(token) > TOKEN_MAX_BYTES or not re.fullmatch("[!-~]+", token):
        raise ConfigError(
            f"clients.{name}: {path} holds no token",
            hint=f"a token is one line of 1 to {TOKEN_MAX_BYTES} visible ASCII characters",
            ids={"client": name},
        )
    return token
