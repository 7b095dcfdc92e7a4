"""`--sandbox-tools`: write the user's tools into an agent's table, and print what that shows."""

import os
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from corral.core.text import printable
from corral.local.config import sandboxes
from corral.local.config.toml_text import Tables
from corral.local.stack import location
from corral.local.stack.own_agent import TOOL_KEYS, OwnAgent
from corral.local.tools.discovery import Tools, find_tools
from corral.local.tools.visibility import format_names


def add_tools(table: Tables, agents: Iterable[OwnAgent], untrusted: Iterable[Path]) -> None:
    """Replace the table's tools with those on this process's PATH, outside `untrusted`."""
    excluded = [*untrusted, location.find_state_folder(), *sandboxes.list_writable(agents)]
    real = [Path(os.path.realpath(path)) for path in excluded]
    tools = find_tools(os.environ.get("PATH", os.defpath), real)
    table["sandbox_tools"] = [str(path) for path in tools.paths]
    table["sandbox_variables"] = tools.variables
    for key in TOOL_KEYS:
        if not table[key]:
            del table[key]
    for line in _describe_tools(tools):
        print(printable(line), file=sys.stderr, flush=True)


def _describe_tools(tools: Tools) -> Iterator[str]:
    yield f"up: --sandbox-tools found: {format_names(tools.names) or 'only system programs'}"
    folders: dict[Path, list[str]] = {}
    for path in tools.paths:
        folders.setdefault(path.parent, []).append(path.name)
    for folder, names in folders.items():
        yield f"  read-only in {folder}: {', '.join(names)}"
    for name, value in tools.variables.items():
        yield f"  variable {name}={value}"
    for path in tools.withheld:
        yield f"  not shown: {path} may hold a secret; if not, add it to sandbox_readable"
