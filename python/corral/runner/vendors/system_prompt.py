"""Keep the built-in chat agent's system prompt out of its command line, which all users can read.

The runner does this, so that it holds for every `sources.json`, whoever has written it.
"""

import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

SYSTEM_VARIABLE: Final = "CHAT_SYSTEM_PROMPT"
_PROGRAM: Final = "corral-chat"
_MODULES: Final = ("corral.chat_agent.main", "corral.local.agents.chat")


def move_system_prompt(
    command: Sequence[str], search_path: str | None
) -> tuple[tuple[str, ...], dict[str, str]]:
    """Return the command without `--system`, and the variables that replace the option."""
    if not is_chat_agent(command, search_path):
        return tuple(command), {}
    kept = []
    variables = {}
    words = list(command)
    while words:
        word = words.pop(0)
        if word.startswith("--system="):
            variables[SYSTEM_VARIABLE] = word.removeprefix("--system=")
        elif word == "--system" and words:
            variables[SYSTEM_VARIABLE] = words.pop(0)
        else:
            kept.append(word)
    return tuple(kept), variables


def is_chat_agent(command: Sequence[str], search_path: str | None) -> bool:
    """Only this installation's agent counts. An older copy or a wrapper could lose the variable."""
    program = Path(shutil.which(command[0], path=search_path) or command[0])
    if program.name == _PROGRAM:
        siblings = [Path(own).parent / _PROGRAM for own in (sys.executable, sys.argv[0])]
        return os.path.realpath(program) in map(os.path.realpath, siblings)
    if not program.name.startswith("python"):
        return False
    script = next((word for word in command[1:] if not word.startswith("-")), "")
    if script in _MODULES:
        return program.parent == Path(sys.executable).parent
    root = Path(__file__).parents[3]
    own_scripts = [root / f"{module.replace('.', '/')}.py" for module in _MODULES]
    return os.path.realpath(script) in map(os.path.realpath, own_scripts)
