"""The model providers whose keys a proxy can add. The NixOS modules read the same table."""

import json
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

BEARER: Final = "Authorization"
PLACEHOLDER: Final = "corral-dummy-key"  # begins what an agent gets instead of a key
ISOLATED: Final = "CORRAL_ISOLATED"  # this variable is set where the network is closed

# By provider, the variable in which its agent takes further headers, and what separates them.
HEADER_LISTS: Final = {
    "anthropic": ("ANTHROPIC_CUSTOM_HEADERS", r"\n"),
    "gemini": ("GEMINI_CLI_CUSTOM_HEADERS", r",(?=\s*[\w.-]+\s*:)"),
}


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

    def select_endpoints(
        self, endpoints: Sequence[Endpoint], environment: Mapping[str, str]
    ) -> list[Endpoint]:
        """Return the endpoints with one of its keys, or else its own server without a key."""
        keyed = [endpoint for endpoint in endpoints if endpoint.variable in self.headers]
        url = self.locate(environment)
        return keyed or [endpoint for endpoint in endpoints if endpoint.url == url]

    def is_direct(self, environment: Mapping[str, str]) -> bool:
        """Whether there is a key, and it goes to the provider and not to a gateway."""
        is_own_url = self.locate(environment).rstrip("/") == self.url
        return is_own_url and bool(self.list_keys(environment))


class Header(NamedTuple):
    """A header that the operator has an agent send, and the variable in which its value is."""

    name: str
    value: str
    variable: str


class Endpoint(NamedTuple):
    """A base URL from the operator's settings, and the variable with its key, if there is one."""

    url: str
    variable: str = ""
    header: str = BEARER
    extra_headers: tuple[Header, ...] = ()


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
# The keys of other well-known providers, which have no variable for a base URL.
_OTHER_NAMES: Final = (
    "(AZURE|AZURE_OPENAI|CEREBRAS|COHERE|DASHSCOPE|DEEPINFRA|DEEPSEEK|FIREWORKS|GOOGLE|GROQ|LITELLM"
    "|LLM|MINIMAX|MISTRAL|MOONSHOT|NVIDIA|OLLAMA|OPENCODE|OPENROUTER|TOGETHER|XAI|ZHIPU)"
)
_OTHER_KEY: Final = re.compile(f"{_OTHER_NAMES}_API_KEY")
# Patterns for the variables that choose an account or a server: at any well-known provider, and
# in each cloud.
ANY_PROVIDER: Final = (
    r"(ANTHROPIC|OPENAI|GEMINI|GOOGLE_(GEMINI|GENERATIVE_AI))_\w+"
    f"|{_OTHER_NAMES}_(API_KEY|API_BASE|BASE_URL|ENDPOINT|HOST)"
)
AWS: Final = r"AWS_\w+"
AZURE: Final = r"AZURE_\w+"
GOOGLE_CLOUD: Final = (
    r"GOOGLE_APPLICATION_CREDENTIALS|(GCLOUD|GCP)_PROJECT"
    r"|(GOOGLE_CLOUD|GOOGLE_VERTEX|VERTEX|CLOUD_ML|CLOUDSDK|GCE_METADATA)_\w+"
)


def read_header_list(provider: str, environment: Mapping[str, str]) -> tuple[Header, ...]:
    if provider not in HEADER_LISTS:
        return ()
    variable, separator = HEADER_LISTS[provider]
    entries = [entry.partition(":") for entry in re.split(separator, environment.get(variable, ""))]
    return tuple(
        Header(name.strip(), value.strip(), variable) for name, colon, value in entries if colon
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
