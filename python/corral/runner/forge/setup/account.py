"""Find the identity with which a token's account commits."""

from typing import Final

from corral.core.ids import hex_id
from corral.runner.forge.child_calls import START_TIMEOUT_S, call_child
from corral.runner.forge.child_messages import IdentityQuery
from corral.runner.forge.facts import Identity
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.forge_route import ForgeRoute

FORGE_TIMEOUT_S: Final = 10.0
UNKNOWN: Final = Identity("Corral", "corral@corral.invalid")

_known: dict[str, Identity] = {}  # by a digest of the server and the token


async def find_identity(git: Git, route: ForgeRoute) -> Identity:
    """Return `UNKNOWN` if the forge does not say, so that the agent can commit all the same."""
    key = hex_id("cowboy/identity/1", route["url"], route["token"])
    if route["token"] and key not in _known:
        query = IdentityQuery(route, FORGE_TIMEOUT_S)
        timeout_s = START_TIMEOUT_S + FORGE_TIMEOUT_S
        found = await call_child(git, f"{__package__}.account_main", query, Identity, timeout_s)
        if isinstance(found, Identity):
            _known[key] = found
    return _known.get(key, UNKNOWN)
