"""Translate what Gemini CLI reports in its own words into ACP."""

import re
from typing import Any

from corral.cowboy.runner.acp.approvals import as_list

NAME = "gemini-cli"
_MODE_UPDATE = re.compile(r"\[MODE_UPDATE\] (\w+)")
_PLAN_REQUEST = "Requesting plan approval for: "


def is_plan_request(tool_call: dict[str, Any]) -> bool:
    return str(tool_call.get("title")).startswith(_PLAN_REQUEST)


class Translator:
    """It sends a change of mode as reply text, and asks to approve a plan by its path alone."""

    def __init__(self) -> None:
        self._path = self._markdown = ""  # of the Markdown file that it wrote last

    def translate_update(self, update: dict[str, Any]) -> dict[str, Any]:
        match update:
            case {"sessionUpdate": "agent_message_chunk", "content": {"text": str(text)}}:
                if mode := _MODE_UPDATE.fullmatch(text):
                    return {"sessionUpdate": "current_mode_update", "currentModeId": mode[1]}
            case {"status": "completed", "content": content}:
                for item in as_list(content):
                    match item:
                        case {"path": str(path), "newText": str(text)} if path.endswith(".md"):
                            self._path, self._markdown = path, text
        return update

    def add_plan(self, tool_call: dict[str, Any]) -> dict[str, Any]:
        if self._path and tool_call.get("title") == _PLAN_REQUEST + self._path:
            return tool_call | {"rawInput": {"plan": self._markdown}}
        return tool_call
