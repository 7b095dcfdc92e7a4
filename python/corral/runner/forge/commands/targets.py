"""Check the base of a pull request: it may be in another repository, or have been merged."""

import contextlib
from urllib.parse import quote, urlencode

from corral.core.errors import UsageError
from corral.core.text import printable
from corral.runner.forge.api.base import Forge
from corral.runner.forge.facts import Pull
from corral.runner.forge.records import home_branches
from corral.runner.forge.records.journal import Entry, Step
from corral.runner.forge.routes import find_stem
from corral.runner.protocol.forge_route import ForgeRoute, Upstream, find_upstream
from corral.runner.protocol.names import is_corrals_branch


async def resolve_base(forge: Forge, branch: str) -> str:
    """Check the base branch of a new pull request, and return a remark for the agent, or "".

    If Corral created that branch and it has been merged, the route's base is cleared, so that
    the default applies. Any other base stays, because a long-lived branch is merged at each
    release, but gets a remark if it looks merged. Raises `UsageError` if the pull request
    belongs in another repository, and `ForgeError`.
    """
    route = forge.route
    if upstream := find_upstream(route, route["base"]):
        raise UsageError(
            f"nothing was opened: the base is {upstream.branch} of {upstream.repository}, "
            f"and the token is for {route['repository']}",
            hint=f"push {branch}, and give the user this link to open the pull request by hand: "
            f"{format_opening_link(route, upstream, branch)}",
        )
    base = route["base"]
    if not (route.get("is_base_derived") and await _is_merged(forge, base)):
        return ""
    if is_corrals_branch(base):
        route["base"] = ""
        return ""
    return (
        f"Its base {printable(base)} looks merged. Unless the user knows that, tell them. "
        "To choose another, repeat this command with --base BRANCH."
    )


def claim_remark(route: ForgeRoute, pull: Pull) -> bool:
    """Whether this is the first pull request of its conversation to get the remark on its base."""
    stem = find_stem(pull.branch)
    entry = Entry(Step.BASE_REMARKED, commit=pull.base)
    if entry in home_branches.read_history(route, stem):
        return False
    with contextlib.suppress(OSError):  # the remark is then repeated
        home_branches.append_entries(route["home"], stem, [entry])
    return True


def format_opening_link(route: ForgeRoute, upstream: Upstream, branch: str) -> str:
    """Return the URL of the forge's form that opens a pull request from the fork's branch."""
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
    """Whether the branch `base` has been merged, and has got no commits since."""
    if not base or base == (await forge.read_repository())["default_branch"]:
        return False
    pull = await forge.find_pull(base)
    if pull is None or pull.state != "merged":
        return False
    return pull.head == await forge.read_branch(base)
