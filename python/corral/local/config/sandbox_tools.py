"""`--sandbox-tools`: write the user's tools into an agent's table, and say what that shows."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from corral.local.config import description, sandboxes
from corral.local.config.edits import Patch
from corral.local.config.paths import resolve_all
from corral.local.config.toml_text import Tables
from corral.local.stack import location
from corral.local.stack.findings import note
from corral.local.tools.discovery import Tools, find_tools
from corral.local.tools.visibility import format_names
from corral.runner.sandbox.confinement import SYSTEM
from corral.runner.sandbox.layout import is_within


def add_tools(tables: Tables, name: str, patch: Patch) -> None:
    """Replace the agent's tools with those on this process's PATH that no sandbox can change."""
    local = description.read_local_agents(tables, patch.folder, patch.directory)
    excluded = [patch.directory, *patch.writable, location.find_state_folder()]
    excluded += sandboxes.list_writable(local.values())
    tools = find_tools(os.environ.get("PATH", os.defpath), resolve_all(excluded))
    table = tables["agents"][name]
    table["sandbox_tools"] = [str(path) for path in tools.paths]
    table["sandbox_variables"] = tools.variables
    for key in ("sandbox_tools", "sandbox_variables"):
        if not table[key]:
            del table[key]
    shown = resolve_all([*SYSTEM, *tools.paths, *local[name].sandbox_readable])
    patch.report(note(*_describe_tools(tools, shown)))


def _describe_tools(tools: Tools, shown: Sequence[Path]) -> Iterator[str]:
    lacking: dict[Path, list[str]] = {}  # the tools that need a source folder, by that folder
    working = []
    for name in tools.names:
        hidden = [source for source in tools.sources[name] if not is_within(source, shown)]
        for source in hidden:
            lacking.setdefault(source, []).append(name)
        if not hidden:
            working.append(name)
    yield f"--sandbox-tools found: {format_names(working) or 'only system programs'}"
    folders: dict[Path, list[str]] = {}
    for path in tools.paths:
        folders.setdefault(path.parent, []).append(path.name)
    for folder, names in folders.items():
        yield f"read-only in {folder}: {', '.join(names)}"
    for name, value in tools.variables.items():
        yield f"variable {name}={value}"
    for path in tools.withheld:
        yield f"not shown: {path} may hold a secret; if not, add it to sandbox_readable"
    for source, names in lacking.items():
        yield (
            f"not shown: {source}, the source of {format_names(names)}; to use that, add the "
            "folder to sandbox_readable, or pass --add --sandbox-readable"
        )
