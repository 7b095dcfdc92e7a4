"""The child process of `pull_search`, which asks the forge for conversations' pull requests."""

import asyncio
import contextlib
from collections.abc import Sequence

from corral.core.wire.issues import Result
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.child_messages import PullSearch, serve_request
from corral.runner.forge.facts import Pull
from corral.runner.forge.routes import find_stem


def main() -> None:
    serve_request(PullSearch, search_pulls)


async def search_pulls(search: PullSearch) -> list[Result | None]:
    """Return a result for each conversation. After a failure or the timeout, the rest are None."""
    found: list[Result | None] = [None] * len(search.conversations)
    with contextlib.suppress(ForgeError, TimeoutError), convert_shape_errors(search.route):
        async with asyncio.timeout(search.timeout_s), open_forge(search.route) as forge:
            open_pulls = await forge.list_open_pulls()
            for index, branches in enumerate(search.conversations):
                pull = await _find_pull(forge, branches, open_pulls)
                found[index] = Result()
                if pull:
                    found[index] = Result(pull_number=pull.number, pull_url=pull.url)
    return found


async def _find_pull(
    forge: Forge, branches: Sequence[str], open_pulls: Sequence[Pull]
) -> Pull | None:
    """Return the latest open pull request of the branches' stems, or else an ended one."""
    stems = list(map(find_stem, branches))
    own = [pull for pull in open_pulls if not pull.is_fork and find_stem(pull.branch) in stems]
    if own:
        return max(own, key=lambda pull: pull.number)
    for branch in dict.fromkeys([*branches, *stems]):
        if pull := await forge.find_pull(branch):
            return pull
    return None
