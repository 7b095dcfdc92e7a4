"""What the NixOS modules tell the runner of an agent with `isolate`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, Final

from corral.core import files
from corral.core.errors import ConfigError

FACTS_FILE: Final = "isolation.json"  # beside the agent's sources.json


@dataclass(frozen=True, kw_only=True)
class HostFacts:
    __pydantic_config__: ClassVar = {"extra": "forbid"}

    state: Path  # the unit's directory
    owner: str = ""
    client: str = ""  # of the gateway, through which the owner writes
    allowed_hosts: tuple[str, ...] = ()
    askable_hosts: tuple[str, ...] = ()
    api_ports: tuple[int, ...] = ()
    credentials: tuple[str, ...] = ()  # those that the agent may read
    tokens: Mapping[str, str] = field(default_factory=dict)  # a credential for each `token_env`
    forges: Mapping[str, str] = field(default_factory=dict)  # each project's, as `HOST[:PORT]`
    readable: tuple[Path, ...] = ()
    writable: tuple[Path, ...] = ()
    hidden: tuple[Path, ...] = ()

    def locate_home(self, agent: str) -> Path:
        """Return the owner's home. The other homes and the sandbox's records are beside it."""
        return self.state / "isolated" / agent


def list_isolated(config: Path) -> dict[str, Path]:
    """Return the file of each isolated agent in cowboy's `config_dir`."""
    return {file.parent.name: file for file in sorted(config.glob(f"*/{FACTS_FILE}"))}


def read_facts(path: Path) -> HostFacts:
    """Raises `CorralError`."""
    from pydantic import TypeAdapter, ValidationError

    try:
        return TypeAdapter(HostFacts).validate_json(files.read_text(path))
    except ValidationError as error:
        first = error.errors()[0]
        raise ConfigError(": ".join(map(str, (path, *first["loc"], first["msg"])))) from None
