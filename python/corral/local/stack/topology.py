"""Write a rendered topology into a private directory.

The input comes from `modules/lib`: ACL lines with credential placeholders, each agent's
`sources.json`, sockets and identities. `topology.json` is its rendering of one agent with one
source. This module fills in names, secrets and paths. It never changes the ACL's permissions.
"""

import copy
import hashlib
import json
import os
import re
import secrets
import shutil
import sys
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import Any, Self
from urllib.parse import quote

import corral
from corral.core.errors import ConfigError, UnavailableError
from corral.cowboy.config import load_sources
from corral.local.servers import config_files
from corral.local.servers.redis import Login, check_socket_path, write_private

Rendered = Mapping[str, Any]
SourcesEdit = Callable[[dict[str, Any]], None]
SECRET = re.compile(r"[0-9a-f]{48}")
PLACEHOLDER = re.compile(r"@([a-z0-9.-]+)@")
IMPORT_ROOT = Path(corral.__file__).parents[1]
AGENT_PROGRAM = "corral-demo-agent"
_SCRIPTED = {"command": [AGENT_PROGRAM], "kind": "exec", "turn_timeout_s": 120}
_SESSION = {"kind": "tamq", "repo": "helm", "socket": "/run/tamq/pilot/tamq.sock"}
CHAT_SOURCE = "a2a"  # the gateway's
OWN_SOURCES: Rendered = {CHAT_SOURCE: {"runner": _SCRIPTED}}  # the agent's runner replaces this one
# The choices of `corral up --agent`, for a user who has no agent yet.
BUILT_IN: Rendered = {
    "pilot": {"a2a": {"on_interrupt": "resume", "runner": _SESSION | {"turn_timeout_s": 120}}},
    "scout": {
        **OWN_SOURCES,
        "chat": {
            "ack": "reply",
            "on_interrupt": "resume",
            "runner": _SCRIPTED | {"output": "text"},
        },
        "echo": {},
    },
    "smith": {"echo": {}},
}


def load_rendered(path: Path | None = None) -> dict[str, Any]:
    """Read the rendered topology at `path`, or render that of the built-in agents."""
    if path is None:
        return render(BUILT_IN)
    if not path.is_file():
        raise ConfigError(
            f"no rendered topology at {path}", hint="render examples/demo.nix with nix-instantiate"
        )
    loaded: dict[str, Any] = json.loads(path.read_text(encoding="utf-8"))
    return loaded


def render(agents: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
    """Return what Nix renders for these agents. Each maps its sources to their settings."""
    parts = [_fill_template(agent, source) for agent in agents for source in agents[agent]]
    rendered = parts[0]
    for part in parts:
        for key in ("agents", "identities", "credentials"):
            rendered[key] |= part[key]
    for agent, sources in agents.items():
        rendered["agents"][agent]["sources_json"]["sources"] = {
            name: render_source(agent, name) | settings for name, settings in sources.items()
        }
    # Each part has one ACL line per role, in the same order. Group them by role, without repeats.
    by_role = zip(*(part["redis"]["acl"] for part in parts), strict=True)
    rendered["redis"]["acl"] = list(dict.fromkeys(chain.from_iterable(by_role)))
    # An edited sources.json is reported as outdated when the generated text changes.
    return dict(json.loads(json.dumps(rendered, sort_keys=True)))


def render_source(agent: str, source: str) -> dict[str, Any]:
    return dict(_fill_template(agent, source)["agents"][agent]["sources_json"]["sources"][source])


def _fill_template(agent: str, source: str) -> Any:
    text = Path(__file__).with_suffix(".json").read_text(encoding="utf-8")
    return json.loads(text.replace("the-source", source).replace("the-agent", agent))


def private_base(prefix: str = "corral-") -> Path:
    """A new private directory (0700) under TMPDIR, short enough for the sockets inside."""
    try:
        return Path(tempfile.mkdtemp(prefix=prefix)).resolve()
    except OSError as error:
        raise UnavailableError(
            f"cannot make a private directory: {error.strerror}",
            hint="set TMPDIR to a directory that you can write",
        ) from error


def passable_base(prefix: str) -> Path:
    """Like `private_base`, but traversable by others: PostgreSQL may run as another user."""
    base = private_base(prefix)
    base.chmod(0o711)
    return base


@dataclass
class Topology:
    """One materialised topology. All paths are absolute; secrets are on disk (0600) only."""

    base: Path
    rendered: dict[str, Any]
    sources: dict[str, dict[str, Any]]  # agent -> its sources.json as written
    _secrets: dict[str, str] = field(repr=False)

    @classmethod
    def materialise(
        cls,
        rendered: Rendered,
        base: Path,
        *,
        edits: Mapping[str, SourcesEdit] | None = None,
    ) -> Self:
        """Writes config, secrets and directories below `base` (which must exist).

        `edits` (agent name to function) changes a copy of `sources_json`
        before it is written: the explicit way for a test to run with other limits. Existing secrets
        in `base` are kept, so that clients keep working across a restart.
        """
        for agent in edits or {}:
            if agent not in rendered["agents"]:
                raise ConfigError(f"agents.{agent}: not in the topology")
        plain = json.loads(json.dumps(rendered))
        sources: dict[str, dict[str, Any]] = {}
        for agent, description in plain["agents"].items():
            sources[agent] = copy.deepcopy(description["sources_json"])
            if edits and agent in edits:
                edits[agent](sources[agent])
        topology = cls(base, plain, sources, {})
        for name in plain["credentials"]:
            earlier = _read_secret(topology.credential_file(name))
            topology._secrets[name] = earlier or secrets.token_hex(24)
        topology._write()
        return topology

    def _write(self) -> None:
        for directory in (self.config_dir, self.state_dir, self.runtime_dir, *self._private_dirs()):
            directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        for name, value in self._secrets.items():
            write_private(self.credential_file(name), value + "\n")
        for agent in self.agents:
            (self.config_dir / agent).mkdir(exist_ok=True, mode=0o700)
            path = self.config_dir / agent / "sources.json"
            self.sources[agent] = config_files.write(path, self.sources[agent])
            if config_files.edited(path):
                load_sources(path, agent=agent)  # report a mistake before anything starts
            (self.runtime_dir / agent).mkdir(exist_ok=True, mode=0o700)
            for socket in self.rendered["agents"][agent]["sockets"].values():
                check_socket_path(self._absolute(socket))
        check_socket_path(self.redis_socket)

    def _private_dirs(self) -> tuple[Path, ...]:
        return (self.base / "credentials", self.log_dir, self.redis_socket.parent)

    def _absolute(self, path: str) -> Path:
        return self.base / path

    @property
    def agents(self) -> list[str]:
        return sorted(self.rendered["agents"])

    @property
    def config_dir(self) -> Path:
        return self._absolute(self.rendered["paths"]["config"])

    @property
    def state_dir(self) -> Path:
        return self._absolute(self.rendered["paths"]["state"])

    @property
    def runtime_dir(self) -> Path:
        return self._absolute(self.rendered["paths"]["runtime"])

    @property
    def log_dir(self) -> Path:
        return self.base / "logs"

    @property
    def redis_url(self) -> str:
        return f"unix://{quote(str(self.redis_socket))}"

    @property
    def redis_socket(self) -> Path:
        return self._absolute(self.rendered["redis"]["socket"])

    @property
    def redis_settings(self) -> dict[str, str]:
        return dict(self.rendered["redis"]["settings"])

    def credential_file(self, name: str) -> Path:
        return self.base / "credentials" / name

    def control_socket(self, agent: str) -> Path:
        return self._absolute(self.rendered["agents"][agent]["sockets"]["control"])

    def ledger(self, agent: str) -> Path:
        return self.state_dir / agent / "ledger.db"

    def acl(self) -> list[str]:
        """The lines of the ACL file, every placeholder replaced by its secret's SHA-256."""

        def digest(match: re.Match[str]) -> str:
            if match[1] not in self._secrets:
                raise ConfigError(f"redis.acl: unknown credential {match[1]}")
            return hashlib.sha256(self._secrets[match[1]].encode()).hexdigest()

        return [PLACEHOLDER.sub(digest, line) for line in self.rendered["redis"]["acl"]]

    def login(self, identity: str) -> Login:
        """The ACL user of an identity and its secret."""
        return Login(identity, self._secrets[self.rendered["identities"][identity]["credential"]])

    def source_login(self, agent: str, source: str) -> Login:
        return self.login(f"source.{agent}.{source}")

    def secret_words(self) -> list[str]:
        """Every generated secret: none may occur in a log file."""
        return list(self._secrets.values())

    def environment(self, agent: str, *, redis: bool, protocol: int = 3) -> dict[str, str]:
        """Return the environment of an agent's process. `redis` adds the daemon's Redis login.

        Nothing else is inherited, so a run behaves the same from every shell.
        """
        variables = {
            **base_environment(),
            "COWBOY_CONFIG_DIR": str(self.config_dir),
            "COWBOY_STATE_DIR": str(self.state_dir),
            "COWBOY_RUNTIME_DIR": str(self.runtime_dir),
        }
        if redis:
            identity = self.rendered["agents"][agent]["identity"]
            credential = self.rendered["identities"][identity]["credential"]
            variables |= {
                "COWBOY_REDIS_URL": self.redis_url,
                "COWBOY_REDIS_PASSWORD_FILE": str(self.credential_file(credential)),
                "COWBOY_REDIS_PROTOCOL": str(protocol),
            }
        return variables

    def remove(self) -> None:
        """Deletes the whole private directory."""
        shutil.rmtree(self.base, ignore_errors=True)


def _read_secret(credential: Path) -> str:
    """Return the secret from an earlier start, or "" if it is missing or malformed."""
    try:
        secret = credential.read_text(encoding="ascii").removesuffix("\n")
    except OSError, UnicodeDecodeError:
        return ""
    return secret if SECRET.fullmatch(secret) else ""


def base_environment() -> dict[str, str]:
    """The environment of every local process: PATH, locale and the import path."""
    roots = [str(IMPORT_ROOT)]
    if str(IMPORT_ROOT.parent) in sys.path:  # children search no folder that we do not
        roots.append(str(IMPORT_ROOT.parent))
    return {
        "PATH": os.environ.get("PATH", os.defpath),
        "LANG": "C.UTF-8",
        "HOME": os.environ.get("HOME", "/"),
        "PYTHONPATH": os.pathsep.join(roots),
        "PYTHONWARNINGS": os.environ.get("PYTHONWARNINGS", ""),
        "PYTHONUNBUFFERED": "1",
        "VIRTUAL_ENV": sys.prefix,
    }
