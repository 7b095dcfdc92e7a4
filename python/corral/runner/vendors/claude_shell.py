"""Follow the folder of Claude's shell, which stays where a command leaves it.

The adapter does not report it. A hook runs in that folder, and the SDK reports the hook's output.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

WANTED_MESSAGES: Final = (
    {"type": "system", "subtype": "init"},  # at the start of each turn
    {"type": "system", "subtype": "hook_response"},
)
_PRINT_FOLDER: Final = """echo corral-folder; grep -o '"tool_use_id":"[^"]*"'; pwd"""
HOOK: Final = {"matcher": "Bash", "hooks": [{"type": "command", "command": _PRINT_FOLDER}]}
_REPORT: Final = re.compile(r'corral-folder\n"tool_use_id":"(?P<call>.*)"\n(?P<folder>/.*)\n?')


class Shell:
    """The shell's last known folder, and the folder of each command that is about to run."""

    def __init__(self) -> None:
        self.folder = ""
        self.folder_by_call: dict[str, str] = {}

    def read_message(self, message: Mapping[str, Any]) -> None:
        match message:
            case {"subtype": "init", "cwd": str(folder)}:
                self.folder = folder
                self.folder_by_call.clear()
            case {"subtype": "hook_response", "hook_event": event, "stdout": str(output)}:
                if report := _REPORT.fullmatch(output):
                    self.folder = report["folder"]
                    if event == "PreToolUse":
                        self.folder_by_call[report["call"]] = self.folder
                    else:
                        self.folder_by_call.pop(report["call"], None)
