"""Runner settings for well-known ACP agents. The NixOS modules read the same `presets.json`."""

from pydantic import BaseModel, ConfigDict, TypeAdapter

from corral.cowboy.config import AcpRunner
from corral.runner.vendors.adapters import PRESETS_FILE, format_install_command


class Preset(BaseModel):
    """An agent's npm package, its tested version, its API variables and its runner.

    `node_min` is the major version of Node.js that the package needs. `lacks_up_to` maps a version
    to what it and all earlier ones lack.
    """

    model_config = ConfigDict(extra="forbid", frozen=True)

    title: str
    npm: str
    version: str
    key_variable: str | None
    base_url_variable: str | None
    runner: AcpRunner
    node_min: int | None = None
    lacks_up_to: dict[str, str] = {}

    def describe_installation(self) -> str:
        """Return the command that installs the tested version, and the Node.js that it needs."""
        return format_install_command(self.npm, self.version, self.node_min)


def load() -> dict[str, Preset]:
    """Return the presets by name."""
    return TypeAdapter(dict[str, Preset]).validate_json(PRESETS_FILE.read_bytes())
