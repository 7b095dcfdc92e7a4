"""Keep a pull request out of a fork that its base does not follow, and off a merged branch."""

from urllib.parse import quote, urlencode

from corral.core.errors import UsageError
from corral.runner.forge.api.base import Forge
from corral.runner.protocol.forge_route import ForgeRoute, Upstream, find_upstream


async def settle_target(forge: Forge, branch: str) -> None:
    """Clear the route's base if that was merged since the clone was made.

    Raises `UsageError` if the pull request belongs in another repository, and `ForgeError`.
    """
    route = forge.route
    if upstream := find_upstream(route, route["base"]):
        raise UsageError(
            f"nothing was opened: the base is {upstream.branch} of {upstream.repository}, "
            f"and the token is for {route['repository']}",
            hint=f"push {branch}, and give the user this link to open the pull request by hand: "
            f"{format_opening_link(route, upstream, branch)}",
        )
    if route.get("is_base_derived") and await _is_merged(forge, route["base"]):
        route["base"] = ""


def format_opening_link(route: ForgeRoute, upstream: Upstream, branch: str) -> str:
    """Return the forge's form for a pull request from the fork's branch."""
    if route["kind"] == "gitlab":  # the form is the fork's, and proposes the parent as the target
        fields = {
            "merge_request[source_branch]": branch,
            "merge_request[target_branch]": upstream.branch,
        }
        return f"{route['url']}/{route['repository']}/-/merge_requests/new?{urlencode(fields)}"
    owner = route["repository"].partition("/")[0]
    comparison = f"{quote(upstream.branch)}...{owner}:{quote(branch)}"
    return f"{route['url']}/{upstream.repository}/compare/{comparison}"


async def _is_merged(forge: Forge, base: str) -> bool:
    """A branch that has got commits since its merge is still in use."""
    if not base or base == (await forge.read_repository())["default_branch"]:
        return False
    pull = await forge.find_pull(base)
    if pull is None or pull.state != "merged":
        return False
    return pull.head == await forge.read_branch(base)
