"""Find the operator's Redis address and credential, and enter Redis' network namespace."""

import os
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit, urlunsplit

from corral.core import files
from corral.core.errors import ConfigError, UnavailableError
from corral.core.redis.settings import RedisSettings
from corral.core.settings import load
from corral.cowboy.settings import CowboySettings, RedisEndpoint
from corral.cowboy.streams import netns

OPERATOR: Final = "operator"
ENV_MAX_BYTES: Final = 65_536

parse_env = files.parse_env


def operator_endpoint(settings: CowboySettings) -> RedisEndpoint:
    """Return the Redis endpoint for the operator (or configured user), and enter its namespace.

    Without `redis_url`, the host's `operator_env` file is read. Raises ConfigError, NamespaceError,
    or UnavailableError if only root may read that file.
    """
    settings = with_operator_env(settings)
    endpoint = settings.redis_endpoint(OPERATOR)
    name = configured_namespace(settings)
    # A Unix socket is reachable from every network namespace.
    if name is not None and endpoint.socket is None:
        netns.enter(name)
    return endpoint


def info_endpoint(settings: CowboySettings, operator: RedisEndpoint) -> RedisEndpoint:
    """Return the `metrics` login, which may run INFO, or `operator` if its password is unknown."""
    secret = with_operator_env(settings).redis_metrics_password
    own = Path(os.environ.get("COWBOY_REDIS_PASSWORD_FILE", ""))
    beside = own.parent / "redis-metrics"
    if secret:
        return replace(operator, username="metrics", password=secret.get_secret_value())
    if own.name == f"redis-{OPERATOR}" and os.access(beside, os.R_OK):
        return replace(operator, username="metrics", password=files.read_secret(beside))
    return operator


def configured_namespace(settings: CowboySettings) -> str | None:
    """Redis' namespace, from the setting or from the host's configuration."""
    if settings.redis_netns is not None:
        return settings.redis_netns
    try:
        config: Any = files.read_config(settings.config_dir / "namespace.json")
        return str(config["name"])
    except ConfigError, KeyError:
        return None


def with_operator_env(settings: CowboySettings) -> CowboySettings:
    """The settings, completed from `operator_env` when they have no `redis_url`."""
    if settings.redis_url is not None:
        return settings
    try:
        text = files.read_text(settings.operator_env, ENV_MAX_BYTES)
    except files.FileError as error:
        if isinstance(error.__cause__, FileNotFoundError):
            return settings
        raise UnavailableError(
            f"{settings.operator_env} {error.problem}",
            hint="run this as root, or set COWBOY_REDIS_URL and a credential",
        ) from None
    variables = parse_env(text)
    if "REDIS_URL" not in variables:
        raise ConfigError(f"operator_env: {settings.operator_env} does not set REDIS_URL")
    url, username, password = split_url(variables["REDIS_URL"])
    # An explicit setting overrides the file.
    shared: dict[str, Any] = {}
    for key in (*RedisSettings.model_fields, "redis_metrics_password"):
        exported = variables.get(f"COWBOY_{key.upper()}") or None
        shared[key] = getattr(settings, key) if key in settings.model_fields_set else exported
    return load(
        CowboySettings,
        redis_url=url,
        redis_username=settings.redis_username or username,
        redis_password=settings.redis_password or variables.get("REDISCLI_AUTH") or password,
        redis_netns=settings.redis_netns or variables.get("COWBOY_REDIS_NETNS"),
        config_dir=settings.config_dir,
        **shared,
    )


def split_url(url: str) -> tuple[str, str | None, str | None]:
    """Return the URL without credentials, the username and the password."""
    if "@" not in url:
        return url, None, None
    parts = urlsplit(url)
    place = parts.netloc.rpartition("@")[2]
    username = unquote(parts.username) if parts.username else None
    password = unquote(parts.password) if parts.password else None
    return urlunsplit(parts._replace(netloc=place)), username, password


def is_set_up(settings: CowboySettings) -> bool:
    """Whether a setting or the operator's file provides Redis' address."""
    if settings.redis_url is not None:
        return True
    try:
        settings.operator_env.lstat()
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError:
        pass  # it may exist, and reading it will report the error
    return True
