"""Find the arguments of a shell call in Codex's session file. Its adapter does not pass them on.

Most models make the call from a script, so only literal arguments can be read. They are shown to a
person, and decide nothing.
"""

import contextlib
import json
import re
import shlex
from pathlib import Path
from typing import Final

from corral.core.shapes import as_object
from corral.runner.vendors.session_files import read_entries

SOURCE_MAX_CHARS: Final = 10_000
_STRING: Final = "|".join(rf"{quote}(?:[^{quote}\\]|\\.)*+{quote}" for quote in "\"'`")
_OBJECT: Final = re.compile(rf"\{{(?:{_STRING}|[^{{}}\"'`])*+\}}")
_PROPERTY: Final = re.compile(rf"[\"']?\b(\w++)[\"']?\s*+:\s*+({_STRING})\s*+(?=[,}}])|{_STRING}")


def find_arguments(session_file: Path, command: str) -> dict[str, str]:
    """Return the text arguments of the one unanswered call that runs this command, if any."""
    sources: dict[str, str] = {}
    for entry in read_entries(session_file, tail=True):
        item = as_object(entry.get("payload"))
        call_id = str(item.get("call_id"))
        if item.get("type") in ("function_call", "custom_tool_call"):
            sources[call_id] = str(item.get("arguments") or item.get("input"))
        elif "output" in item:
            sources.pop(call_id, None)
    spellings = {command}
    with contextlib.suppress(ValueError):
        words = shlex.split(command)  # the adapter may leave the shell's quotes around it
        if len(words) == 1:
            spellings.update(words)
    literals = _OBJECT.findall("\n".join(sources.values())[-SOURCE_MAX_CHARS:])
    calls = [call for call in map(_parse_object, literals) if call.get("cmd") in spellings]
    return calls[0] if calls and all(call == calls[0] for call in calls) else {}


def _parse_object(literal: str) -> dict[str, str]:
    arguments = {}
    for name, quoted in _PROPERTY.findall(literal):
        if quoted.startswith('"'):
            with contextlib.suppress(ValueError):
                arguments[name] = json.loads(quoted)
        elif quoted and "\\" not in quoted and "${" not in quoted:
            arguments[name] = quoted[1:-1]
    return arguments
