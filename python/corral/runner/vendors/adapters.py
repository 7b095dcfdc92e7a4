"""The presets' npm packages, for the runner, which does not load the models in `presets`."""

import functools
import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

PRESETS_FILE: Final = Path(__file__).with_name("presets.json")


@dataclass(frozen=True, slots=True)
class Adapter:
    """`program` starts the preset's command. The other fields are those of `presets.Preset`."""

    program: str
    npm: str
    version: str
    node_min: int | None
    lacks_up_to: Mapping[str, str]


@functools.cache
def load_adapters() -> tuple[Adapter, ...]:
    return tuple(
        Adapter(
            program=preset["runner"]["command"][0],
            npm=preset["npm"],
            version=preset["version"],
            node_min=preset.get("node_min"),
            lacks_up_to=preset.get("lacks_up_to", {}),
        )
        for preset in json.loads(PRESETS_FILE.read_bytes()).values()
    )


def format_install_command(npm: str, version: str, node_min: int | None) -> str:
    command = f"npm install -g --prefix ~/.local {npm}@{version}"
    return f"{command}  # needs Node.js {node_min} or newer" if node_min else command
