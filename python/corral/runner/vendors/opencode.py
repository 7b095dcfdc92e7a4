"""opencode."""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final

from corral.core.shapes import as_list, as_object, list_diffs, parse_object
from corral.runner.vendors.default import HomePath, Vendor
from corral.runner.vendors.providers import BEARER, PROVIDERS, Endpoint

_CONFIG: Final = "OPENCODE_CONFIG_CONTENT"
_VARIABLE: Final = re.compile(r"\{env:(\w+)\}")


class Opencode(Vendor):
    keyword = "opencode"
    agent_names = ("opencode",)
    program = "opencode"
    login_arguments = ("auth", "login")
    login_step = "set the provider's key, or run `opencode auth login` as the agent's user"
    omits_command_input = True
    reports_resets = False
    shared_commands = ()  # over ACP, its commands are prompt templates and `/compact`
    login_files = (HomePath("XDG_DATA_HOME", ".local/share", "opencode/auth.json"),)
    session_store = HomePath("XDG_DATA_HOME", ".local/share", "opencode")
    notes = (HomePath("XDG_CONFIG_HOME", ".config", "opencode/AGENTS.md"),)
    instructions = (".config/opencode/AGENTS.md", ".config/opencode/skills", ".agents/skills")
    project_files = ("opencode.json", "opencode.jsonc")
    # It would install its plugin library there at each start.
    isolated_files: ClassVar = {".config/opencode/.npmrc": b"offline=true\n"}

    def __init__(self, name: str = "", version: str = "") -> None:
        super().__init__(name, version)
        self.writes_after_response = self.version is not None and self.version < (1, 19)
        self.reports_outages = self.version is None or self.version >= (1, 19)

    def list_inert_arguments(self, tool_call: Mapping[str, Any]) -> tuple[str, ...]:
        is_bash = tool_call.get("kind") == "execute"  # an MCP tool's kind is `other`
        return ("description",) if self.name.lower() == self.program and is_bash else ()

    def list_endpoints(self, environment: Mapping[str, str]) -> list[Endpoint]:
        endpoints = []
        known = {provider.opencode_name: provider for provider in PROVIDERS.values()}
        config = parse_object(environment.get(_CONFIG, ""))
        for name, entry in as_object(config.get("provider")).items():
            options = as_object(as_object(entry).get("options"))
            url = _VARIABLE.sub(
                lambda match: environment.get(match[1], ""), str(options.get("baseURL", ""))
            )
            package = str(as_object(entry).get("npm", name)).removeprefix("@ai-sdk/")
            header = next(iter(known[package].headers.values())) if package in known else BEARER
            keys = _VARIABLE.findall(str(options.get("apiKey")))
            if not keys and name in known:
                keys = known[name].list_keys(environment)
            if url:
                endpoints.append(Endpoint(url, keys[0] if keys else "", header))
        return endpoints

    def adapt_to_isolation(self, command: Sequence[str], environment: dict[str, str]) -> list[str]:
        environment.setdefault("OPENCODE_DISABLE_MODELS_FETCH", "1")
        config = parse_object(environment.get(_CONFIG, ""))
        if not config and environment.get(_CONFIG, "{}").strip() != "{}":  # it may have comments
            return []
        entries = as_object(config.get("provider"))
        for provider in PROVIDERS.values():
            keys = provider.list_keys(environment)
            if keys and provider.url_variable in environment:
                path = provider.opencode_path
                url = provider.locate(environment).rstrip("/").removesuffix(path) + path
                entry = as_object(entries.get(provider.opencode_name))
                options = {"baseURL": url, "apiKey": environment[keys[0]]}
                options |= as_object(entry.get("options"))
                entries[provider.opencode_name] = entry | {"options": options}
        if entries:
            if "OPENCODE_API_KEY" not in environment:  # its own provider would be the default
                config.setdefault("disabled_providers", ["opencode"])
            environment[_CONFIG] = json.dumps(config | {"provider": entries})
        return []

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
