"""cowboy's `COWBOY_*` settings, and the paths derived from them for each agent."""

import os
import pwd
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

from pydantic import AfterValidator, Field, SecretStr
from pydantic_settings import SettingsConfigDict

from corral.core.errors import ConfigError, UsageError
from corral.core.redis import urls
from corral.core.redis.settings import RedisSettings
from corral.core.system import sockets
from corral.cowboy.config import FILE_NAME, SourcesFile, load_sources
from corral.runner.protocol.names import REPLY_FOLDER, is_name

RedisEndpoint = urls.RedisEndpoint


def _redis_url(value: str) -> str:
    urls.parse(value, "use redis_username, redis_password")
    return value


def _netns(value: str) -> str:
    if re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}", value) is None:
        raise ValueError("is not the name of a network namespace")
    return value


class CowboySettings(RedisSettings):
    """The settings of cowboy; read them with `corral.core.settings.load(CowboySettings)`."""

    model_config = SettingsConfigDict(env_prefix="COWBOY_")

    config_dir: Path = Field(
        default=Path("/etc/cowboy"), description="Directory of `<agent>/sources.json`."
    )
    state_dir: Path = Field(
        default=Path("/var/lib/cowboy"), description="Directory of the agents' ledgers."
    )
    runtime_dir: Path = Field(
        default=Path("/run/cowboy"), description="Directory of the agents' sockets."
    )
    runner_dir: Path | None = Field(
        default=None,
        description="Directory of the runners' sockets and run records, if the runner and the "
        "daemon are different users. Unset: `runtime_dir`.",
    )
    daemon_user: str | None = Field(
        default=None,
        min_length=1,
        description="For `runner`: the user, besides root, who may connect. Unset: its own user.",
    )
    runner_user: str | None = Field(
        default=None,
        min_length=1,
        description="For `run`: the runner's user, if it differs from the daemon's. That user's "
        "live sessions may call `cowboy reply`.",
    )
    runs_inherit: bool = Field(
        default=False,
        description="For `runner`: pass its environment to runs, except cowboy's and systemd's "
        "own variables.",
    )
    redis_url: Annotated[str, AfterValidator(_redis_url)] | None = Field(
        default=None,
        description="`unix:///path.sock`, `redis://host:port` or "
        "`redis+sentinel://host:port,host:port/name`; `rediss` for TLS. A final `/N` (`?db=N` for "
        "a socket) selects a database. Must not contain a user or a password.",
    )
    redis_username: str | None = Field(
        default=None,
        min_length=1,
        description="ACL user. Unset: `agent-<agent>` for `run`, `operator` for `send`, `status`.",
    )
    redis_password: SecretStr | None = Field(default=None, description="Password of that user.")
    redis_metrics_password: SecretStr | None = Field(
        default=None,
        description="For `doctor`: password of the ACL user `metrics`, to read `INFO`. Unset: the "
        "file `redis-metrics` next to a password file named `redis-operator`.",
    )
    redis_protocol: int = Field(
        default=3, ge=2, le=3, description="Version of the Redis protocol, RESP2 or RESP3."
    )
    redis_netns: Annotated[str, AfterValidator(_netns)] | None = Field(
        default=None,
        description="Network namespace in which Redis listens, by its name in `/run/netns`. The "
        "operator's commands enter it, which only root can; not needed for a Unix socket.",
    )
    operator_env: Path = Field(
        default=Path("/run/cowboy/operator-redis.env"),
        description="Where the operator's commands find `REDIS_URL` and `REDISCLI_AUTH` "
        "when no `redis_url` is set.",
    )
    metrics_dir: Path | None = Field(
        default=None, description="Directory for `cowboy-<agent>.prom`. Unset: no metrics."
    )
    channels_dir: Path | None = Field(
        default=None,
        description="For `runner`: holds each channel's directory and ACP session id. Default: "
        "`<state_dir>/<agent>/channels`.",
    )

    def channels_path(self, agent: str) -> Path:
        return (self.channels_dir or self.state_path(agent) / "channels").absolute()

    def sources_path(self, agent: str) -> Path:
        """Return the path of the agent's `sources.json`. Raises UsageError for an invalid name."""
        return self.config_dir / _agent(agent) / FILE_NAME

    def state_path(self, agent: str) -> Path:
        return self.state_dir / _agent(agent)

    def ledger_path(self, agent: str) -> Path:
        return self.state_path(agent) / "ledger.db"

    def lock_path(self, agent: str) -> Path:
        """Locked by the one daemon that serves the agent."""
        return self.state_path(agent) / "lock"

    def runtime_path(self, agent: str) -> Path:
        return self.runtime_dir / _agent(agent)

    def control_socket(self, agent: str) -> Path:
        """Return the daemon's control socket. Raises ConfigError if the path is too long."""
        return _socket(self.runtime_path(agent) / "control.sock", "runtime_dir")

    def runner_socket(self, agent: str) -> Path:
        """Return the runner's socket. Raises ConfigError if the path is too long."""
        setting = "runtime_dir" if self.runner_dir is None else "runner_dir"
        return _socket(self._runner_path(agent) / "runner.sock", setting)

    def desk_socket(self, agent: str) -> Path:
        """Return the runner's socket for hand-offs."""
        return self.runner_socket(agent).with_name("desk.sock")

    def runs_path(self, agent: str) -> Path:
        """Return the directory of the runner's run records."""
        return self._runner_path(agent) / "runs"

    def reply_socket(self, agent: str) -> Path:
        """Return the socket for live sessions' replies. Raises ConfigError if it is too long."""
        folder = self.runtime_path(agent) / REPLY_FOLDER
        if os.access(folder, os.F_OK):
            return _socket(folder / "sock", "runtime_dir")
        return _socket(self.runtime_path(agent) / "reply.sock", "runtime_dir")

    def daemon_uid(self) -> int | None:
        """Uid of `daemon_user`; None without one. ConfigError when no such user exists."""
        return _uid("daemon_user", self.daemon_user, "`cowboy run`")

    def runner_uid(self) -> int | None:
        """Uid of `runner_user`; otherwise like `daemon_uid`."""
        return _uid("runner_user", self.runner_user, "`cowboy runner`")

    def _runner_path(self, agent: str) -> Path:
        return (self.runner_dir or self.runtime_dir) / _agent(agent)

    def metrics_path(self, agent: str) -> Path | None:
        return self.metrics_dir / f"cowboy-{_agent(agent)}.prom" if self.metrics_dir else None

    def load_sources(self, agent: str) -> SourcesFile:
        """Load the agent's `sources.json`. Raises ConfigError naming the offending key."""
        return load_sources(self.sources_path(agent), agent=agent)

    def agents(self) -> list[str]:
        """The agents that have a folder in `config_dir`, in order of name."""
        return sorted(self._folders())

    def _folders(self) -> Iterator[str]:
        try:
            for entry in self.config_dir.iterdir():
                if is_name(entry.name) and (entry / FILE_NAME).exists():
                    yield entry.name
        except OSError as error:
            raise ConfigError(
                f"config_dir: {self.config_dir} cannot be read: {error.strerror}",
                hint="set COWBOY_CONFIG_DIR to the folder with the agents' folders",
            ) from error

    def redis_endpoint(self, default_username: str) -> RedisEndpoint:
        """Return the endpoint for `redis_username`, or `default_username` if that is unset.

        Raises ConfigError without a URL.
        """
        if self.redis_url is None:
            raise ConfigError(
                "redis_url: is missing", hint="set COWBOY_REDIS_URL, as unix:///path.sock"
            )
        secret = self.redis_password
        return self.endpoint_for(
            self.redis_url,
            self.redis_username or default_username,
            secret.get_secret_value() if secret else None,
            self.redis_protocol,
        )


def agent_username(agent: str) -> str:
    """The ACL user of an agent's daemon."""
    return f"agent-{_agent(agent)}"


def _uid(setting: str, user: str | None, who: str) -> int | None:
    try:
        return None if user is None else pwd.getpwnam(user).pw_uid
    except KeyError:
        raise ConfigError(
            f"{setting}: this system has no user {user!r}",
            hint=f"set COWBOY_{setting.upper()} to the user that {who} runs as",
        ) from None


def _agent(name: str) -> str:
    if not is_name(name):
        raise UsageError(
            f"{name!r} is not the name of an agent",
            hint="1 to 31 of a-z, 0-9 and '-', beginning with a letter",
        )
    return name


def _socket(path: Path, setting: str) -> Path:
    sockets.check_path(path, setting, hint=f"set COWBOY_{setting.upper()} to a shorter path")
    return path
