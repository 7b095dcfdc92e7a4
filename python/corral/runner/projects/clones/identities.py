"""Give a clone the git identity of its token's account, if the owner has set none."""

from collections.abc import Mapping, Sequence
from typing import Final

from corral.core.ids import hex_id
from corral.runner.forge.child_calls import START_TIMEOUT_S, call_child
from corral.runner.forge.child_messages import IdentityQuery
from corral.runner.forge.facts import Identity
from corral.runner.projects.repositories.git import Git
from corral.runner.projects.repositories.git_settings import Setting
from corral.runner.protocol.forge_route import ForgeRoute

FORGE_TIMEOUT_S: Final = 10.0
UNKNOWN: Final = Identity("Corral", "corral@corral.invalid")  # if the forge does not say

_known: dict[str, Identity] = {}  # by a digest of the server and the token


async def complete_identity(
    git: Git, route: ForgeRoute, settings: Sequence[Setting]
) -> list[Setting]:
    """Return the settings that a commit still needs. `settings` are those that the agent sees."""
    environment = git.agent_environment
    missing = [part for part in Identity._fields if not _is_set(part, settings, environment)]
    if not missing:
        return []
    identity = await _find_identity(git, route)
    return [Setting(f"user.{part}", getattr(identity, part)) for part in missing]


def _is_set(part: str, settings: Sequence[Setting], environment: Mapping[str, str]) -> bool:
    """Whether git has the `name` or `email` of both author and committer, without a guess."""
    values = {setting.key: setting.value for setting in settings}
    if values.get(f"user.{part}") or (part == "email" and environment.get("EMAIL")):
        return True
    return all(
        values.get(f"{role}.{part}") or environment.get(f"GIT_{role}_{part}".upper())
        for role in ("author", "committer")
    )


async def _find_identity(git: Git, route: ForgeRoute) -> Identity:
    key = hex_id("cowboy/identity/1", route["url"], route["token"])
    if route["token"] and key not in _known:
        query = IdentityQuery(route, FORGE_TIMEOUT_S)
        timeout_s = START_TIMEOUT_S + FORGE_TIMEOUT_S
        found = await call_child(git, f"{__package__}.identity_main", query, Identity, timeout_s)
        if isinstance(found, Identity):
            _known[key] = found
    return _known.get(key, UNKNOWN)
