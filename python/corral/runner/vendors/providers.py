"""The model providers whose keys a proxy can add. The NixOS modules read the same table."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

BEARER: Final = "Authorization"
PLACEHOLDER: Final = "corral-dummy-key"  # begins what an agent gets instead of a key
ISOLATED: Final = "CORRAL_ISOLATED"  # this variable is set where the network is closed


class Provider(NamedTuple):
    url: str
    url_variable: str
    headers: Mapping[str, str]  # the header of each variable that can hold a key
    login_hosts: tuple[str, ...]
    opencode_name: str
    opencode_path: str  # what opencode's base URL has in addition

    def list_keys(self, environment: Mapping[str, str]) -> list[str]:
        """Return the variables that hold a key."""
        return [name for name in self.headers if environment.get(name, "").strip()]

    def locate(self, environment: Mapping[str, str]) -> str:
        return environment.get(self.url_variable, "").strip() or self.url


class Endpoint(NamedTuple):
    """A base URL from the operator's settings, and the variable with its key, if there is one."""

    url: str
    variable: str = ""
    header: str = BEARER


PROVIDERS: Final[dict[str, Provider]] = {
    name: Provider(
        url=entry["url"],
        url_variable=entry["baseUrlVariable"],
        headers={entry["keyVariable"]: entry["header"], **entry["otherKeys"]},
        login_hosts=tuple(entry["loginHosts"]),
        opencode_name=entry["opencode"]["name"],
        opencode_path=entry["opencode"]["path"],
    )
    for name, entry in json.loads(Path(__file__).with_suffix(".json").read_bytes()).items()
}
# The keys of other well-known providers, for which there is no proxy.
_OTHER_KEY: Final = re.compile(
    "(AZURE|AZURE_OPENAI|CEREBRAS|COHERE|DASHSCOPE|DEEPINFRA|DEEPSEEK|FIREWORKS|GOOGLE|GROQ|LITELLM"
    "|LLM|MINIMAX|MISTRAL|MOONSHOT|NVIDIA|OLLAMA|OPENCODE|OPENROUTER|TOGETHER|XAI|ZHIPU)_API_KEY"
)


def find_key_provider(variable: str) -> str:
    """Return the provider whose key a variable is known to hold, or nothing."""
    for name, provider in PROVIDERS.items():
        if variable in provider.headers:
            return name
    return variable.removesuffix("_API_KEY").lower() if _OTHER_KEY.fullmatch(variable) else ""


def select_variables(pattern: str, environment: Mapping[str, str]) -> list[str]:
    """Return the matching names that have a value."""
    return [
        name for name in environment if re.fullmatch(pattern, name) and environment[name].strip()
    ]
