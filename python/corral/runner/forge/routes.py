"""A conversation's way to its project's repository, and the branches that it may push there."""

import base64
import re
from collections.abc import Mapping
from typing import Final

from corral.runner.network.spec import FORGE_PORT
from corral.runner.protocol.forge_route import URL_VARIABLE, ForgeRoute

__all__ = ["FORGE_PORT", "URL_VARIABLE", "ForgeRoute"]

LOCAL_URL: Final = f"http://127.0.0.1:{FORGE_PORT}"  # inside the sandbox
BRANCH_MAX_CHARS: Final = 200
_INVALID_IN_BRANCH: Final = re.compile(r"[ ~^:?*\[\\]|\.\.|@\{|/[./]|[./]\Z")


def owns_branch(route: ForgeRoute, name: str) -> bool:
    """Whether this is a valid name of one of the conversation's branches, without `refs/heads/`."""
    if len(name) > BRANCH_MAX_CHARS or not name.isprintable() or _INVALID_IN_BRANCH.search(name):
        return False
    own = route["branch"]
    return bool(own) and (name == own or name.startswith(f"{own}-"))


def format_git_authorization(route: ForgeRoute) -> str:
    """Return the header's value. For git, GitHub and GitLab accept only Basic authentication."""
    user = "x-access-token" if route["kind"] == "github" else "oauth2"
    return "Basic " + base64.b64encode(f"{user}:{route['token']}".encode()).decode()


def list_token_forms(route: ForgeRoute) -> list[bytes]:
    """Return the token, and what it becomes at each of the three offsets in a base64 text."""
    token = route["token"].encode()
    forms = [token]
    for offset in range(3):
        whole_groups = token[offset : len(token) - (len(token) - offset) % 3]
        forms.append(base64.b64encode(whole_groups))
    return [form for form in forms if form]


def hide_token(route: ForgeRoute, data: bytes) -> bytes:
    """Overwrite the token in a server's response. The length stays, as git's framing needs."""
    for form in list_token_forms(route):
        data = data.replace(form, b"*" * len(form))
    return data


def direct_git(route: ForgeRoute, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that lead git and `cowboy pr` to the proxy. No clone is changed.

    Codex can hide variables with KEY in their names from commands, such as GIT_CONFIG_KEY_0.
    """
    settings = ["push.autoSetupRemote=true"]
    for remote in route.get("remotes", ()):
        suffix = ".git" if remote.endswith(".git") else ""
        section = f"url.{LOCAL_URL}/git/{route['repository']}{suffix}"
        settings += [f"{section}.insteadOf={remote}", f"{section}.pushInsteadOf={remote}"]
    words = ["'" + setting.replace("'", r"'\''") + "'" for setting in settings]
    words.append(variables.get("GIT_CONFIG_PARAMETERS", ""))
    return {URL_VARIABLE: LOCAL_URL, "GIT_CONFIG_PARAMETERS": " ".join(words).strip()}
