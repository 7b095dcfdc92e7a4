"""The id by which the bridge knows a repository. No I/O."""

from corral.core.ids import hex_id
from corral.runner.protocol.forge_route import ForgeRoute


def identify_repository(route: ForgeRoute) -> str:
    """Return an id that is the same in every project and home. Forges ignore a name's case."""
    return hex_id("cowboy/repository/1", route["url"].lower(), route["repository"].lower())
