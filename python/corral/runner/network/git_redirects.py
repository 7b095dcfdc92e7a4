"""Lead a sandbox's git to the proxy that has its project's token."""

from collections.abc import Mapping
from typing import Final

from corral.runner.network.spec import FORGE_PORT
from corral.runner.protocol.forge_route import URL_VARIABLE, ForgeRoute

LOCAL_URL: Final = f"http://127.0.0.1:{FORGE_PORT}"  # inside the sandbox


def direct_git(route: ForgeRoute, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that lead git and `cowboy pr` to the proxy. No clone is changed.

    Codex can hide variables with KEY in their names from commands, such as GIT_CONFIG_KEY_0.
    """
    settings = ["push.autoSetupRemote=true"]
    served = {route["repository"]: route.get("remotes", []), **route.get("upstream_urls", {})}
    for repository, urls in served.items():
        for url in urls:
            suffix = ".git" if url.endswith(".git") else ""
            section = f"url.{LOCAL_URL}/git/{repository}{suffix}"
            settings += [f"{section}.insteadOf={url}", f"{section}.pushInsteadOf={url}"]
    words = ["'" + setting.replace("'", r"'\''") + "'" for setting in settings]
    words.append(variables.get("GIT_CONFIG_PARAMETERS", ""))
    return {URL_VARIABLE: LOCAL_URL, "GIT_CONFIG_PARAMETERS": " ".join(words).strip()}
