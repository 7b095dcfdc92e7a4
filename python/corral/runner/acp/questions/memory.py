"""Recognise a call that edits the notes which an agent loads into all of its conversations."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from corral.runner.acp.tools.tool_calls import list_paths
from corral.runner.vendors.default import HomePath
from corral.runner.vendors.registry import VENDORS

REFUSAL = "The agent may not save notes for its other conversations, so that was denied."


def edits_notes(tool_call: Mapping[str, Any], environment: Mapping[str, str], cwd: Path) -> bool:
    if tool_call.get("kind") != "edit":
        return False
    paths = [Path(os.path.normpath(cwd / path)) for path in list_paths(tool_call)]
    for vendor in VENDORS:
        if any(_includes_notes(paths, notes, environment) for notes in vendor.notes):
            return True
    return False


def _includes_notes(paths: list[Path], notes: HomePath, environment: Mapping[str, str]) -> bool:
    folder = notes.locate_folder(environment)
    for root in (folder, Path(os.path.realpath(folder))):
        inside = [path.relative_to(root) for path in paths if path.is_relative_to(root)]
        if any(_is_within(path, notes.name) for path in inside):
            return True
    return False


def _is_within(relative: Path, pattern: str) -> bool:
    """Whether the path matches the pattern, or is below a folder that does."""
    depth = pattern.count("/") + 1
    return Path("/", *relative.parts[:depth]).match(f"/{pattern}")
