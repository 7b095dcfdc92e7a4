"""Control the notes that an agent loads into all of its conversations.

Claude Code has a switch for them. Gemini CLI has none, but it saves a note with its ordinary tools,
which ask first.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from corral.cowboy.runner.acp.tool_calls import list_paths

REFUSAL = "The agent may not save notes for its other conversations, so that was denied."
_CLAUDE_SWITCH = b"CLAUDE_CODE_DISABLE_AUTO_MEMORY"
# A variable, its default below HOME, and patterns for the notes in there.
_NOTES = (
    ("CLAUDE_CONFIG_DIR", ".claude", ("CLAUDE.md", "projects/*/memory", "rules")),
    ("CODEX_HOME", ".codex", ("AGENTS.md", "AGENTS.override.md", "memories")),
    ("GEMINI_CLI_HOME", "", (".gemini/*.md", ".gemini/tmp/*/memory")),
    ("XDG_CONFIG_HOME", ".config", ("opencode/AGENTS.md",)),
)


def configure(environment: dict[bytes, bytes], *, shared: bool | None) -> None:
    if shared:
        environment[_CLAUDE_SWITCH] = b"0"
    elif shared is not None:
        environment.setdefault(_CLAUDE_SWITCH, b"1")


def edits_notes(tool_call: Mapping[str, Any], environment: Mapping[str, str], cwd: Path) -> bool:
    if tool_call.get("kind") != "edit":
        return False
    home = Path(environment.get("HOME") or os.path.expanduser("~"))  # noqa: PTH111  never raises
    paths = [Path(os.path.normpath(cwd / path)) for path in list_paths(tool_call)]
    for variable, default, patterns in _NOTES:
        base = Path(environment.get(variable) or home / default)
        for root in (base, Path(os.path.realpath(base))):
            inside = [path.relative_to(root) for path in paths if path.is_relative_to(root)]
            if any(_is_within(path, pattern) for path in inside for pattern in patterns):
                return True
    return False


def _is_within(relative: Path, pattern: str) -> bool:
    return Path("/", *relative.parts[: pattern.count("/") + 1]).match(f"/{pattern}")
