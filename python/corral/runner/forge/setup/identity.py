"""The id by which the bridge knows a repository. No I/O."""

from corral.core.ids import hex_id
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.plan import AcpPlan


def identify_repository(route: ForgeRoute) -> str:
    """Return an id that is the same in every project and home. Forges ignore a name's case."""
    return hex_id("cowboy/repository/1", route["url"].lower(), route["repository"].lower())


def find_route(plan: AcpPlan, project: str, repository: str) -> ForgeRoute | None:
    """Return the project's route, unless it has none or is another repository by now."""
    route = plan.forges.get(project)
    return route if route and identify_repository(route) == repository else None
