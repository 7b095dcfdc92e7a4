"""opencode."""

from collections.abc import Mapping
from typing import Any, ClassVar

from corral.cowboy.shapes import as_list, as_object, list_diffs
from corral.cowboy.vendors.default import Freedom, HomePath, Vendor


class Opencode(Vendor):
    keyword = "opencode"
    program = "opencode"
    login_arguments = ("auth", "login")
    login_step = "set the provider's key, or run `opencode auth login` as the agent's user"
    omits_command_input = True
    reports_resets = False
    shared_commands = ()  # over ACP, its commands are prompt templates and `/compact`
    login_files = (HomePath("XDG_DATA_HOME", ".local/share", "opencode/auth.json"),)
    notes = (HomePath("XDG_CONFIG_HOME", ".config", "opencode/AGENTS.md"),)
    instructions = (".config/opencode/AGENTS.md", ".config/opencode/skills", ".agents/skills")
    project_files = ("opencode.json", "opencode.jsonc")
    mode_freedom: ClassVar = {"plan": Freedom.READS, "build": Freedom.ASKS}

    def __init__(self, name: str = "", version: str = "") -> None:
        super().__init__(name, version)
        self.writes_after_response = self.version is not None and self.version < (1, 19)
        self.reports_outages = self.version is None or self.version >= (1, 19)

    def list_inert_arguments(self, tool_call: Mapping[str, Any]) -> tuple[str, ...]:
        is_bash = tool_call.get("kind") == "execute"  # an MCP tool's kind is `other`
        return ("description",) if self.name.lower() == self.program and is_bash else ()

    def find_moves(self, tool_call: Mapping[str, Any]) -> dict[str, str]:
        moves = {}
        for file in _list_patched_files(tool_call):
            if file.get("type") == "delete":
                moves[file["filePath"]] = ""
            elif file.get("movePath") and isinstance(file["movePath"], str):
                moves[file["filePath"]] = file["movePath"]
        return moves

    def list_repeated_arguments(self, tool_call: Mapping[str, Any]) -> tuple[str, ...]:
        is_patch = "diff" in as_object(tool_call.get("rawInput"))
        is_complete = len(list_diffs(tool_call)) == max(len(_list_patched_files(tool_call)), 1)
        return ("diff", "files", "filepath") if is_patch and is_complete else ()


def _list_patched_files(tool_call: Mapping[str, Any]) -> list[dict[str, Any]]:
    if tool_call.get("kind") != "edit":
        return []
    files = map(as_object, as_list(as_object(tool_call.get("rawInput")).get("files")))
    return [file for file in files if isinstance(file.get("filePath"), str)]
