"""The model that opencode's settings name, and a substitute for the one that it falls back to."""

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from corral.core.shapes import as_list, as_object
from corral.runner.vendors.default import HomePath
from corral.runner.vendors.settings_files import parse_jsonc, read_settings

CONFIG: Final = "OPENCODE_CONFIG_CONTENT"
VARIABLE: Final = re.compile(r"\{env:(\w+)\}")
FILE_NAMES: Final = ("opencode.json", "opencode.jsonc")
_GLOBAL: Final = HomePath("XDG_CONFIG_HOME", ".config", "opencode")
# Each provider's general models, with their versions. The first in its list may only draw images.
_GENERAL_MODELS: Final = (
    r"anthropic/claude-sonnet-(\d\d?)(?:-(\d\d?))?",
    r"openai/gpt-(\d\d?)(?:\.(\d\d?))?",
    r"google/gemini-(\d\d?)(?:\.(\d\d?))?-pro(?:-preview)?",
)


def read_configs(environment: Mapping[str, str], folder: Path) -> list[dict[str, Any]]:
    """Return its settings for work in a folder. Later ones override earlier ones."""
    texts = [read_settings(path) for path in _list_files(environment, folder)]
    texts.append(environment.get(CONFIG, ""))
    texts += [read_settings(Path("/etc/opencode", name)) for name in FILE_NAMES]
    return [parse_jsonc(text) for text in texts if text]


def find_configured_model(environment: Mapping[str, str], folder: Path) -> str:
    """Return the general `model`, or else that of the default agent, which ACP sessions ignore."""
    configs = read_configs(environment, folder)
    agent = str(_find_setting(configs, "default_agent") or "build")
    model = (
        _find_setting(configs, "model")
        or _find_setting(configs, "agents", agent, "model")
        or _find_setting(configs, "agent", agent, "model")
    )
    return read_model(model, environment)


def read_model(setting: object, environment: Mapping[str, str]) -> str:
    """Return PROVIDER/MODEL, or nothing. Version 2 also takes an object, and a `#variant`."""
    if isinstance(setting, dict):
        setting = f"{setting.get('providerID')}/{setting.get('model')}"
    return expand_variables(str(setting or ""), environment).partition("#")[0]


def read_providers(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return each provider's settings in version 1's form. Version 2 prefers its own."""
    providers = dict(as_object(config.get("provider")))
    for name, value in as_object(config.get("providers")).items():
        entry = as_object(value)
        options = as_object(entry.get("settings")) | {"headers": entry.get("headers")}
        if variables := as_list(entry.get("env")):
            options.setdefault("apiKey", f"{{env:{variables[0]}}}")
        providers[name] = entry | {"npm": entry.get("package", name), "options": options}
    return providers


def names_own_provider(environment: Mapping[str, str], folder: Path) -> bool:
    """Whether the settings enable or configure the provider at opencode.ai."""
    configs = read_configs(environment, folder)
    is_enabled = "opencode" in as_list(_find_setting(configs, "enabled_providers"))
    return is_enabled or any("opencode" in read_providers(config) for config in configs)


def _find_setting(configs: Sequence[Mapping[str, Any]], *keys: str) -> object:
    """Return the last value that the settings have under these nested keys, or None."""
    for config in reversed(configs):
        value: object = config
        for key in keys:
            value = as_object(value).get(key)
        if value is not None:
            return value
    return None


def expand_variables(text: str, environment: Mapping[str, str]) -> str:
    return VARIABLE.sub(lambda match: environment.get(match[1], ""), text)


def choose_model(offered: Sequence[str]) -> str:
    """Return the only model, or a well-known provider's newest general one, or nothing."""
    if len(offered) == 1:
        return offered[0]
    for pattern in _GENERAL_MODELS:
        versions = {}
        for model in offered:
            if match := re.fullmatch(pattern, model):
                versions[int(match[1]), int(match[2] or 0)] = model
        if versions:
            return versions[max(versions)]
    return ""


def _list_files(environment: Mapping[str, str], folder: Path) -> Iterator[Path]:
    for name in ("config.json", *FILE_NAMES):
        yield _GLOBAL.locate_folder(environment) / _GLOBAL.name / name
    if custom := environment.get("OPENCODE_CONFIG"):
        yield folder / custom
    parents = [*reversed(folder.parents), folder]
    folders = [*parents, *(parent / ".opencode" for parent in parents)]
    folders.append(HomePath("", ".opencode", "").locate_folder(environment))
    if custom := environment.get("OPENCODE_CONFIG_DIR"):
        folders.append(folder / custom)
    for place in folders:
        for name in FILE_NAMES:
            yield place / name
