"""Runner settings for well-known ACP agents. The NixOS modules read the same `presets.json`."""

from importlib.resources import files

from pydantic import BaseModel, ConfigDict, TypeAdapter

from corral.cowboy.config import AcpRunner


class Preset(BaseModel):
    """An agent's npm package, its tested version, its API variables and its runner."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    title: str
    npm: str
    version: str
    key_variable: str | None
    base_url_variable: str | None
    runner: AcpRunner


def load() -> dict[str, Preset]:
    """Return the presets by name."""
    text = (files("corral.cowboy") / "presets.json").read_bytes()
    return TypeAdapter(dict[str, Preset]).validate_json(text)
