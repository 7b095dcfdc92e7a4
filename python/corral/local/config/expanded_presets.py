"""Agents whose table has a copy of a preset's settings instead of its name.

Releases 0.4 and 0.5 saved such a table when a flag changed one of the preset's settings.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from corral.core.diagnosis.findings import Finding, warning
from corral.cowboy import presets
from corral.local.config.toml_text import Tables


def read_preset(name: str) -> dict[str, Any]:
    return presets.load()[name].runner.model_dump(mode="json", exclude_unset=True)


def find_preset(table: Mapping[str, Any]) -> str | None:
    """Return the preset that the table copies. The copy may be edited, or of an earlier release."""
    variables = table.get("environment")
    if "preset" in table or table.get("kind") != "acp" or not isinstance(variables, dict):
        return None
    runners = {name: preset.runner for name, preset in presets.load().items()}
    all_variables = [key for runner in runners.values() for key in runner.environment]
    for name, runner in runners.items():
        signs = (
            table.get("command") == list(runner.command),
            table.get("linked_files") == runner.linked_files,
            any(key in variables and all_variables.count(key) == 1 for key in runner.environment),
        )
        if signs.count(True) >= 2:  # any single one may have been edited
            return name
    return None


def is_complete(table: Tables, name: str) -> bool:
    """Whether the preset would add no setting to the table."""
    preset = read_preset(name)
    has_variables = all(key in table["environment"] for key in preset["environment"])
    return has_variables and preset.keys() <= table.keys()


def fold_preset(table: Tables, name: str) -> Tables:
    """Return the table with the preset's name in place of the values that equal the preset's."""
    preset = read_preset(name)
    folded: Tables = {"preset": name} | _subtract(table, preset)
    folded["environment"] = _subtract(table["environment"], preset["environment"])
    if not folded["environment"]:
        del folded["environment"]
    return folded


def fold_copy(table: Tables) -> Tables:
    """Return the table, folded if it is a copy."""
    name = find_preset(table)
    return fold_preset(table, name) if name else table


def check_agents(tables: Tables, path: Path) -> Iterator[Finding]:
    for agent, table in tables.get("agents", {}).items():
        if name := find_preset(table):
            copied = ", ".join(sorted(table.keys() - fold_preset(table, name).keys()))
            yield warning(
                f"agent {agent}",
                "preset_expanded",
                f"it was saved as a copy of the preset {name}, so it misses later defaults",
                f'in {path}, write preset = "{name}" in place of {copied}, and restart',
            )


def _subtract(table: Tables, defaults: Tables) -> Tables:
    return {key: value for key, value in table.items() if defaults.get(key) != value}
