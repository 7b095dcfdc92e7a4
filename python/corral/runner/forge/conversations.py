"""Give a conversation its route, and tell its model what that allows."""

from typing import Final

from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

SECRETS_MAX_BYTES: Final = 96 * 1024  # a route travels in a variable, which Linux limits to 128 KiB
NOTE: Final = (
    "Note from the chat system: `git fetch` and `git push` work in your clone without a login. "
    "You can push only the branch {branch}, and branches whose names begin with {branch}-. "
    "Tags, push options and Git LFS are refused. For a pull request, push and then run "
    "`cowboy pr open --title TEXT [--body TEXT] [--draft]`; gh and glab have no login. "
    "`cowboy pr wait` waits for its checks, and `cowboy pr show` prints them and review comments."
)


def find_route(plan: AcpPlan, channel: Channel, project: str, branch: str) -> ForgeRoute | None:
    """Return None without a token. `branch` comes from a `Holding`, never from the clone."""
    if project not in plan.forges or not branch:
        return None
    route = plan.forges[project].copy()
    route["branch"] = branch.partition("-")[0]  # after a merge, it has a number
    route["journal"] = str(channel.locate_record(records.FORGE_JOURNAL))
    return route
