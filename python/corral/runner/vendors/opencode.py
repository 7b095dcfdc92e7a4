"""opencode, in its versions 1 and 2."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, Final

from corral.core.shapes import as_list, as_object, list_diffs, parse_object
from corral.runner.vendors.default import HomePath, Mark, ModelChange, Vendor
from corral.runner.vendors.opencode_models import (
    CONFIG,
    FILE_NAMES,
    VARIABLE,
    choose_model,
    expand_variables,
    find_configured_model,
    names_own_provider,
    read_configs,
    read_model,
    read_providers,
)
from corral.runner.vendors.opencode_permissions import PERMISSION, add_rules
from corral.runner.vendors.providers import (
    ANY_PROVIDER,
    AWS,
    AZURE,
    BEARER,
    GOOGLE_CLOUD,
    PROVIDERS,
    Endpoint,
    Header,
    select_variables,
)
from corral.runner.vendors.settings_files import parse_jsonc, read_settings

_OWN: Final = "opencode/"  # begins the models at opencode.ai
_ONLY_FREE_MODELS: Final = (
    "opencode has neither a key nor a login, which the operator can add. "
    "Until then it has only free models at opencode.ai"
)
_OPENROUTER: Final = Endpoint("https://openrouter.ai/api/v1", "OPENROUTER_API_KEY")
_MODEL_SETTINGS: Final = ("provider", "providers", "model", "small_model")
# Version 2's names of errors, in words that the classifier knows.
_ERROR_CODES: Final = {
    "output-limit": "max_output_tokens",
    "provider.internal": "internal_server_error",
    "provider.quota": "quota",
    "provider.rate-limit": "rate_limit",
    "provider.timeout": "timed_out",
    "provider.transport": "network_error",
}
_COMPACTION: Final = "opencode/compaction"
# Patterns for the keys that are not named after their provider.
_KEYS: Final = {
    "amazon": r"AWS_\w*(KEY|TOKEN)\w*",
    "google": "GEMINI_API_KEY|GOOGLE_APPLICATION_CREDENTIALS",
    "huggingface": "HF_TOKEN",
    "vercel": "AI_GATEWAY_API_KEY",
    "zai": "ZHIPU_API_KEY",
}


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
    subscription_sign = '"oauth"'
    session_store = HomePath("XDG_DATA_HOME", ".local/share", "opencode")
    notes = (HomePath("XDG_CONFIG_HOME", ".config", "opencode/AGENTS.md"),)
    instructions = (".config/opencode/AGENTS.md", ".config/opencode/skills", ".agents/skills")
    project_files = FILE_NAMES
    server_variables = r"\w+_BASE_URL|OPENCODE_CONFIG\w*|AWS_REGION|AZURE_RESOURCE_NAME"
    account_variables = rf"{ANY_PROVIDER}|OPENCODE_\w+|XDG_(CONFIG|DATA|STATE)_HOME"
    cloud_variables: ClassVar = {"bedrock|AWS_": AWS, "(?i)azure": AZURE, "vertex": GOOGLE_CLOUD}
    # It would install its plugin library there at each start.
    isolated_files: ClassVar = {".config/opencode/.npmrc": b"offline=true\n"}

    def configure_permissions(self, environment: Mapping[str, str], folder: Path) -> dict[str, str]:
        if not environment.get(PERMISSION, "").strip():
            return {}
        config, given = _read_config(environment), _read_config(environment, PERMISSION)
        if config is None or given is None:  # version 2 would ignore it, and ask nothing
            name = CONFIG if config is None else PERMISSION
            raise ValueError(f"{name} is not a JSON object; the operator must correct it")
        home = HomePath("", "", "").locate_folder(environment)
        settings = read_configs(environment, folder)
        return {CONFIG: json.dumps(add_rules(config, given, settings, str(home)))}

    def translate_update(self, update: dict[str, Any]) -> dict[str, Any]:
        match update:
            case {"kind": "execute", "rawInput": {"background": True}}:
                self.may_have_hidden_turn = True  # the command's end starts it
            case {"_meta": {"opencode/compaction": {"status": status, "messageId": call_id}}}:
                is_new = status == "started"
                return {
                    "sessionUpdate": "tool_call" if is_new else "tool_call_update",
                    "toolCallId": call_id,
                    "name": _COMPACTION,
                    "title": "Compact conversation",
                    "kind": "think",
                    "status": "in_progress" if is_new else status,
                }
        return update

    def find_marks(self, item: Mapping[str, Any]) -> Iterator[Mark]:
        if as_object(item.get("_meta")).get("opencode/retry"):
            yield Mark.RETRY
        if item.get("name") == _COMPACTION:
            yield Mark.COMPACTION

    def read_error_code(self, text: str, data: Mapping[str, Any]) -> str:
        return _ERROR_CODES.get(str(data.get("errorName")), "")

    def list_inert_arguments(self, tool_call: Mapping[str, Any]) -> tuple[str, ...]:
        is_bash = tool_call.get("kind") == "execute"  # an MCP tool's kind is `other`
        return ("description",) if self.name.lower() == self.program and is_bash else ()

    def list_model_keys(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        provider = find_configured_model(environment, folder).partition("/")[0]
        named = []
        for config in read_configs(environment, folder):
            for name, entry in read_providers(config).items():
                if provider in ("", name):
                    named += VARIABLE.findall(json.dumps(entry))
        keys = select_variables("|".join(named), environment)
        if not provider:
            return keys + super().list_model_keys(environment, folder)
        return keys or select_variables(_describe_keys(provider), environment)

    def read_key_settings(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        settings = [find_configured_model(environment, folder), *self._read_logins(environment)]
        for config in read_configs(environment, folder):
            settings += [json.dumps(config.get(key)) for key in _MODEL_SETTINGS]
        return settings

    def list_account_variables(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        """It knows too many providers to list, so add those that its settings name."""
        providers = [find_configured_model(environment, folder).partition("/")[0]]
        providers += self._read_logins(environment)
        for config in read_configs(environment, folder):
            providers += read_providers(config)
        return [
            *super().list_account_variables(environment, folder),
            *(_describe_keys(provider) for provider in providers if provider.isprintable()),
            *VARIABLE.findall("\n".join(self.read_key_settings(environment, folder))),
            *select_variables(r"\w+_API_KEY", environment),
        ]

    def describe_recipient(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        if self._read_logins(environment) or self.list_model_keys(environment, folder):
            return []
        if _may_need_no_key(environment, folder):
            return []
        return [
            "found neither a key nor a login for opencode's model, so it cannot answer yet",
            "pass a provider's key with --add --env NAME",
            "or log in with `opencode auth login`; in a sandbox, with `corral sandbox --login`",
            'or set "model" in opencode.json to a local model, or a free one at opencode.ai',
            "ignore this after a login with opencode 2, which Corral cannot see",
        ]

    def review_model(
        self, current: str, offered: Sequence[str], environment: Mapping[str, str], folder: Path
    ) -> ModelChange | None:
        """Without a usable configured model, it falls back to opencode.ai or another provider."""
        configured = find_configured_model(environment, folder)
        is_version_2 = self.version is not None and self.version >= (2, 0)
        # Among OpenRouter's models, version 2 chooses one of any company.
        is_unchosen = configured not in offered if configured else current.startswith("openrouter/")
        if not (current.startswith(_OWN) or (is_version_2 and is_unchosen)):
            return None
        if configured == current:
            return None
        if configured in offered:  # the session is older than that setting
            return ModelChange(configured)
        if configured:
            return ModelChange(
                problem="the model in opencode's settings is unknown or lacks its key"
            )
        has_own_key = bool(select_variables("OPENCODE_API_KEY", environment))
        if has_own_key or "opencode" in self._read_logins(environment):
            return None
        if others := [model for model in offered if not model.startswith(_OWN)]:
            return ModelChange(choose_model(others), 'opencode.json names no "model"')
        if names_own_provider(environment, folder):
            return None
        return ModelChange(problem=_ONLY_FREE_MODELS)

    def _read_logins(self, environment: Mapping[str, str]) -> dict[str, Any]:
        (file,) = self.login_files
        return parse_object(read_settings(file.locate_folder(environment) / file.name))

    def list_endpoints(self, environment: Mapping[str, str]) -> list[Endpoint]:
        entries = read_providers(_read_config(environment) or {})
        endpoints = [_read_endpoint(name, entry, environment) for name, entry in entries.items()]
        return [endpoint for endpoint in endpoints if endpoint.url]

    def list_builtin_endpoints(self, environment: Mapping[str, str]) -> list[Endpoint]:
        """With another provider's model, OpenRouter's key is for a tool."""
        config = _read_config(environment)
        if config is None:
            return []
        model = read_model(config.get("model"), environment)
        if model and not model.startswith("openrouter/"):
            return []
        entry = read_providers(config).get("openrouter")
        endpoint = _read_endpoint("openrouter", entry, environment)
        if endpoint.url or not environment.get(endpoint.variable, "").strip():
            return []
        return [endpoint._replace(url=_OPENROUTER.url)]

    def name_cloud(self, environment: Mapping[str, str]) -> str:
        chosen = _read_chosen_provider(environment)
        is_cloud = any(re.search(sign, chosen) for sign in self.cloud_variables)
        if is_cloud and not self.select_model_endpoints(
            self.list_endpoints(environment), environment
        ):
            return f"the provider {chosen}"
        return ""

    def select_model_endpoints(
        self, endpoints: Sequence[Endpoint], environment: Mapping[str, str]
    ) -> list[Endpoint]:
        chosen = _read_chosen_provider(environment)
        if not chosen:
            return list(endpoints)
        entry = read_providers(_read_config(environment) or {}).get(chosen)
        own = _read_endpoint(chosen, entry, environment)
        if own.url:
            return [own]
        if chosen == "openrouter":
            return self.list_builtin_endpoints(environment)
        for provider in PROVIDERS.values():
            if provider.opencode_name == chosen:
                return provider.select_endpoints(endpoints, environment)
        return []

    def spell_out_defaults(
        self, environment: Mapping[str, str], keyed: Sequence[Endpoint]
    ) -> dict[str, str]:
        is_proxied = any(endpoint.url == _OPENROUTER.url for endpoint in keyed)
        if not (is_proxied and self.list_builtin_endpoints(environment)):
            return {}
        config = as_object(_read_config(environment))
        _add_options(config, "openrouter", baseURL=_OPENROUTER.url)
        return {CONFIG: json.dumps(config)}

    def adapt_to_isolation(self, command: Sequence[str], environment: dict[str, str]) -> list[str]:
        environment.setdefault("OPENCODE_DISABLE_MODELS_FETCH", "1")
        config = _read_config(environment)
        if config is None:
            return []
        # Among OpenRouter's models, it would choose one that only draws images.
        entries = read_providers(config).keys() - {"openrouter"}
        model = read_model(config.get("model"), environment)
        wants_own = "OPENCODE_API_KEY" in environment or model.startswith(_OWN)
        if entries and not wants_own:  # so that it chooses among the operator's providers
            config.setdefault("disabled_providers", ["opencode"])
        for provider in PROVIDERS.values():
            keys = provider.list_keys(environment)
            if keys and provider.url_variable in environment:
                path = provider.opencode_path
                url = provider.locate(environment).rstrip("/").removesuffix(path) + path
                key = environment[keys[0]]
                _add_options(config, provider.opencode_name, baseURL=url, apiKey=key)
        if config:
            environment[CONFIG] = json.dumps(config)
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
        if tool_call.get("name") == "edit" and tool_call.get("kind") == "edit":
            return ("oldString", "newString")  # version 2's diff is of the whole file
        is_patch = "diff" in as_object(tool_call.get("rawInput"))
        is_complete = len(list_diffs(tool_call)) == max(len(_list_patched_files(tool_call)), 1)
        return ("diff", "files", "filepath") if is_patch and is_complete else ()


def _may_need_no_key(environment: Mapping[str, str], folder: Path) -> bool:
    """Whether the settings name a server, hold a key, or choose a provider that could be free."""
    for config in read_configs(environment, folder):
        for entry in read_providers(config).values():
            options = as_object(as_object(entry).get("options"))
            key = expand_variables(str(options.get("apiKey", "")), environment)
            if key or options.get("baseURL"):
                return True
    provider = find_configured_model(environment, folder).partition("/")[0]
    if not provider:
        return names_own_provider(environment, folder)
    paid = {"openrouter", *(known.opencode_name for known in PROVIDERS.values())}
    return provider not in paid


def _describe_keys(provider: str) -> str:
    """Return a pattern for the variables that can hold a provider's key."""
    company = provider.partition("-")[0]
    prefix = re.escape(company.upper().removesuffix("AI"))
    return rf"{prefix}(AI)?_(\w*KEY|TOKEN)|{_KEYS.get(company, '')}"


def _read_config(environment: Mapping[str, str], variable: str = CONFIG) -> dict[str, Any] | None:
    """Return the settings in a variable, or None if they cannot be parsed."""
    text = environment.get(variable, "")
    config = parse_jsonc(text)
    return config if config or "".join(text.split()) in ("", "{}") else None


def _read_chosen_provider(environment: Mapping[str, str]) -> str:
    """Return the provider of the model that its variable names, or nothing."""
    model = as_object(_read_config(environment)).get("model", "")
    return read_model(model, environment).partition("/")[0]


def _add_options(config: dict[str, Any], provider: str, **defaults: str) -> None:
    is_new_form = provider in as_object(config.get("providers"))
    section, key = ("providers", "settings") if is_new_form else ("provider", "options")
    entries = as_object(config.get(section))
    entry = as_object(entries.get(provider))
    entries[provider] = entry | {key: defaults | as_object(entry.get(key))}
    config[section] = entries


def _read_endpoint(name: str, entry: object, environment: Mapping[str, str]) -> Endpoint:
    """Read a provider's settings. The URL is empty if they name none."""
    known = {provider.opencode_name: provider for provider in PROVIDERS.values()}
    options = as_object(as_object(entry).get("options"))
    url = expand_variables(str(options.get("baseURL", "")), environment)
    package = str(as_object(entry).get("npm", name)).rpartition("/")[2]
    header = next(iter(known[package].headers.values())) if package in known else BEARER
    keys = VARIABLE.findall(str(options.get("apiKey")))
    if not keys and name in known:
        keys = known[name].list_keys(environment)
    if name == "openrouter" and "apiKey" not in options:
        keys = [_OPENROUTER.variable]
    extra_headers = tuple(_list_headers(options, environment))
    return Endpoint(url, keys[0] if keys else "", header, extra_headers)


def _list_headers(options: Mapping[str, Any], environment: Mapping[str, str]) -> Iterator[Header]:
    for name, text in as_object(options.get("headers")).items():
        value = expand_variables(str(text), environment).strip()
        if "{file:" not in value:  # only opencode expands that
            for variable in VARIABLE.findall(str(text)) or [CONFIG]:
                yield Header(name, value, variable)


def _list_patched_files(tool_call: Mapping[str, Any]) -> list[dict[str, Any]]:
    if tool_call.get("kind") != "edit":
        return []
    files = map(as_object, as_list(as_object(tool_call.get("rawInput")).get("files")))
    return [file for file in files if isinstance(file.get("filePath"), str)]
