"""Replace the secrets that the proxy adds, and their copies, with placeholders."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from corral.runner.vendors.providers import PLACEHOLDER, Endpoint, Header

KEY_MIN_CHARS: Final = 8  # a shorter one may be an ordinary word, so copies of it are not sought
NAME_MAX_CHARS: Final = 19  # of a key such as `lmstudio`, which may also be a name
_NAME: Final = re.compile(r"[a-z]+\d?([-_.][a-z]+\d?)*")
_NAME_SETTING: Final = r"(?i:model|provider|host|user|name)s?[\"'=: ]+(?:\[[^\]]{0,999})?"
_CREDENTIAL_NAME: Final = re.compile("auth(?!or$)|key|token|secret|passw|cookie", re.IGNORECASE)
# A client may combine these with its own values.
_PROTOCOL_HEADER: Final = re.compile(
    r"accept.*|content-.*|user-agent|.*-(beta|version|client)", re.IGNORECASE
)
_SCHEME: Final = "(?:Bearer |Basic )?"


def name_placeholder(variable: str) -> str:
    """Each key has its own, so that the proxy knows which one a request means."""
    return f"{PLACEHOLDER}-{variable.lower()}"


def list_secrets(keyed: Sequence[Endpoint], variables: Mapping[str, str]) -> dict[str, str]:
    """Return what each placeholder stands for."""
    secrets = _list_keys(keyed, variables)
    for _, placeholder, secret in find_header_secrets(keyed, variables):
        secrets[placeholder] = secret
    return secrets


def find_header_secrets(
    keyed: Sequence[Endpoint], variables: Mapping[str, str]
) -> Iterator[tuple[Header, str, str]]:
    """Yield each of the operator's headers that may be secret, its placeholder and the secret."""
    headers = dict.fromkeys(header for endpoint in keyed for header in endpoint.extra_headers)
    for number, header in enumerate(headers):
        held = variables.get(header.variable, "").strip()
        if held in header.value:  # the variable may have other uses, as USER does
            is_secret = _is_credential(header)
        else:
            held = header.value
            is_secret = not _PROTOCOL_HEADER.fullmatch(header.name)
        if held and is_secret:
            yield header, name_placeholder(f"header_{number}"), re.sub(f"^{_SCHEME}", "", held)


def hide_keys(keyed: Sequence[Endpoint], variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables with a placeholder for each secret, and for each copy of one."""
    hidden = dict(variables)
    sought = _list_keys(keyed, variables)
    for header, placeholder, secret in find_header_secrets(keyed, variables):
        start = rf'(?:^|{re.escape(header.name)}"?\s*:\s*"?)\s*{_SCHEME}'
        forms = "|".join(map(re.escape, (json.dumps(secret)[1:-1], secret)))
        pattern = rf'({start})(?:{forms})(?![^\s",])'
        hidden[header.variable] = re.sub(pattern, rf"\1{placeholder}", hidden[header.variable])
        if _is_credential(header):
            sought[placeholder] = secret
    for name, value in hidden.items():
        hidden[name] = hide_copies(f"{name}={value}", sought).partition("=")[2]
    return hidden | {endpoint.variable: name_placeholder(endpoint.variable) for endpoint in keyed}


def hide_copies(text: str, secrets: Mapping[str, str]) -> str:
    """Replace the secrets, which are given by placeholder. One may contain another."""
    for placeholder, secret in sorted(secrets.items(), key=lambda item: -len(item[1])):
        if len(secret) >= KEY_MIN_CHARS and secret in text:
            text = _hide_secret(text, secret, placeholder)
    return text


def restore_secrets(text: str, secrets: Mapping[str, str]) -> str:
    return re.sub(rf"{PLACEHOLDER}-\w+", lambda match: secrets.get(match[0], match[0]), text)


def _hide_secret(text: str, secret: str, placeholder: str) -> str:
    """Plain words are no copy where they name something, alone or as part of a longer name."""
    if len(secret) > NAME_MAX_CHARS or not _NAME.fullmatch(secret):
        return text.replace(secret, placeholder)
    word = re.escape(secret)
    alone = rf'(?<![\w./-]){word}(?![\w/-]|[.:]\w|"\s*:)'
    return re.sub(f"({_NAME_SETTING}{word})|{alone}", lambda match: match[1] or placeholder, text)


def _list_keys(keyed: Sequence[Endpoint], variables: Mapping[str, str]) -> dict[str, str]:
    return {name_placeholder(one.variable): variables[one.variable].strip() for one in keyed}


def _is_credential(header: Header) -> bool:
    return bool(_CREDENTIAL_NAME.search(header.name) or _CREDENTIAL_NAME.search(header.variable))
