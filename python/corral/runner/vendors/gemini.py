"""Gemini CLI. It sends a change of mode as reply text, and names a plan only by its path."""

import json
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, ClassVar, Final

from corral.core import files
from corral.core.shapes import as_list, as_object, parse_object, read_text
from corral.runner.vendors.default import (
    HOST_SERVER,
    HOST_TOOL,
    HomePath,
    Mark,
    SharedCommand,
    Vendor,
)
from corral.runner.vendors.providers import GOOGLE_CLOUD, ISOLATED, PROVIDERS, select_variables
from corral.runner.vendors.settings_files import parse_jsonc, read_settings

_HOME: Final = ("GEMINI_CLI_HOME", "")
_SETTINGS: Final = HomePath(*_HOME, ".gemini/settings.json")
_MODE_UPDATE: Final = re.compile(r"\[MODE_UPDATE\] (\w+)")
_PLAN_REQUEST: Final = "Requesting plan approval for: "
_ASSIGNMENT: Final = re.compile(r"^[ \t]*(?:export[ \t]+)?(\w+)[ \t]*[=:]", re.MULTILINE)
_COMMAND_DETAILS: Final = re.compile(
    r"\[(?:in|current working directory) [^\]\n]*\] \((?P<description>.*)\)(?: \[background\])?"
)
_OTHER_LOGIN: Final = re.compile(r'"selectedType"\s*:\s*"(?!gemini-api-key")[^"]')


class Gemini(Vendor):
    keyword = "gemini"
    agent_names = ("gemini-cli",)
    provider = "gemini"
    session_store = HomePath(*_HOME, ".gemini/tmp")
    settings_file = _SETTINGS.name
    program = "gemini"
    login_step = "set GEMINI_API_KEY, or run `gemini` once as the agent's user and log in"
    omits_command_input = True
    reports_resets = False
    shared_commands = (SharedCommand("[/$]extensions", reads="|(list|explore|restart)( .*)?"),)
    server_variables = r"GOOGLE_(\w+_BASE_URL|GENAI_USE_\w+|CLOUD_(PROJECT|LOCATION))"
    account_variables = (
        r"(GEMINI|GOOGLE_GEMINI|GOOGLE_GENAI|CODE_ASSIST)_\w+|GOOGLE_API_KEY|CLOUD_SHELL"
        f"|{GOOGLE_CLOUD}"
    )
    key_settings = (
        _SETTINGS,
        HomePath(*_HOME, ".env"),
        HomePath(*_HOME, ".gemini/.env"),
        HomePath("", "/etc/gemini-cli", "settings.json"),
    )
    # A selected login may be in the system's keychain.
    key_sign = "selected(Auth)?Type|(GEMINI|GOOGLE)_API_KEY|GOOGLE_(GENAI_USE|GEMINI_BASE_URL)"
    login_files = (HomePath(*_HOME, ".gemini/oauth_creds.json"),)
    notes = (HomePath(*_HOME, ".gemini/*.md"), HomePath(*_HOME, ".gemini/tmp/*/memory"))
    instructions = (".gemini/GEMINI.md", ".gemini/skills", ".agents/skills")
    project_files = (".gemini/policies", ".gemini/settings.json", ".geminiignore")
    key_methods: ClassVar = {"gemini-api-key": ("GEMINI_API_KEY",)}
    plan_exits: ClassVar = {"proceed_once": "default"}
    _path = ""  # of the Markdown file that it wrote last
    _markdown = ""

    def translate_update(self, update: dict[str, Any]) -> dict[str, Any]:
        match update:
            case {"sessionUpdate": "agent_message_chunk", "content": {"text": str(text)}}:
                if mode := _MODE_UPDATE.fullmatch(text):
                    return {"sessionUpdate": "current_mode_update", "currentModeId": mode[1]}
            case {"status": "completed", "content": content}:
                for item in as_list(content):
                    match item:
                        case {"path": str(path), "newText": str(text)} if path.endswith(".md"):
                            self._path = path
                            self._markdown = text
        return update

    def complete_tool_call(self, tool_call: dict[str, Any]) -> dict[str, Any]:
        if self._path and tool_call.get("title") == _PLAN_REQUEST + self._path:
            return tool_call | {"rawInput": {"plan": self._markdown}}
        return tool_call

    def find_login_conflict(self, method: str, environment: Mapping[str, str]) -> str:
        """Refuse the API key if selecting it would delete another login."""
        if method not in self.key_methods:
            return ""
        folder = os.path.expanduser(_SETTINGS.locate_folder(environment))  # noqa: PTH111  never raises
        try:
            settings = files.read_text(Path(folder, _SETTINGS.name))  # JSON with comments
        except files.FileError:
            return ""
        if not _OTHER_LOGIN.search(settings):
            return ""
        return (
            "its saved login does not work; the operator must log in with `gemini` again, "
            "or set GEMINI_CLI_HOME to another folder to use the API key"
        )

    def needs_key_selected(self, method: str, environment: Mapping[str, str]) -> bool:
        """With a base URL and no selected login, it assumes a gateway that has only old models."""
        if method not in self.key_methods or ISOLATED not in environment:
            return False
        home = _SETTINGS.locate_folder(environment)
        security = as_object(parse_jsonc(read_settings(home / _SETTINGS.name)).get("security"))
        is_selected = as_object(security.get("auth")).get("selectedType")
        has_login = any(os.path.lexists(home / file.name) for file in self.login_files)
        return PROVIDERS[self.provider].is_direct(environment) and not (is_selected or has_login)

    def isolate_settings(self, stored: str) -> str:
        """No variable turns its statistics off, and it trusts only root's system settings."""
        before = parse_object(stored)
        if not before and stored.strip() not in ("", "{}"):  # it may have comments
            return ""
        privacy = as_object(before.get("privacy")) | {"usageStatisticsEnabled": False}
        tools = as_object(before.get("tools"))
        tool = f"mcp_{HOST_SERVER}_{HOST_TOOL}"
        if tool not in as_list(tools.get("allowed")):
            tools = tools | {"allowed": [*as_list(tools.get("allowed")), tool]}
        after = before | {"privacy": privacy, "tools": tools}
        return "" if after == before else json.dumps(after, indent=2)

    def list_own_dotenv(self, environment: Mapping[str, str], folder: Path) -> list[str] | None:
        home = _SETTINGS.locate_folder(environment)
        paths = (home / ".env", home / ".gemini/.env", folder / ".gemini/.env")
        return _ASSIGNMENT.findall("\n".join(map(read_settings, paths)))

    def name_cloud(self, environment: Mapping[str, str]) -> str:
        switch = "GOOGLE_GENAI_USE_VERTEXAI"
        return switch if environment.get(switch) == "true" else ""

    def list_model_keys(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        if self.name_cloud(environment):
            return select_variables("GOOGLE_(API_KEY|APPLICATION_CREDENTIALS)", environment)
        keys = select_variables("GEMINI_API_KEY", environment)
        return keys or select_variables("GOOGLE_API_KEY", environment)

    def read_description(self, tool_call: Mapping[str, Any]) -> str:
        """It sends no arguments, but begins a command with a line about it."""
        if tool_call.get("kind") == "execute":
            for item in as_list(tool_call.get("content")):
                if details := _COMMAND_DETAILS.fullmatch(read_text(item)):
                    return details["description"]
        return ""

    def find_marks(self, item: Mapping[str, Any]) -> Iterator[Mark]:
        if str(item.get("title")).startswith(_PLAN_REQUEST):
            yield Mark.PLAN_REQUEST
        if read_text(item).startswith("[MODE_UPDATE]"):
            yield Mark.NO_OUTPUT
        if as_object(item.get("_meta")).get("retry") is True:
            yield Mark.RETRY
