"""The child process of `pull_search`, which asks the forge for some conversations' pull requests.

It reads a route and each conversation's known branches from standard input, and prints a JSON list
in the same order. An item is null if the forge did not say.
"""

import asyncio
import contextlib
import json
import sys
from collections.abc import Sequence

from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.facts import Pull
from corral.runner.forge.routes import ForgeRoute, find_stem, hide_token

_Found = dict[str, int | str]  # the fields of an `issues.Result`


def main() -> None:
    route, conversations, timeout_s = json.load(sys.stdin)
    found = asyncio.run(search_pulls(route, conversations, timeout_s))
    sys.stdout.buffer.write(hide_token(route, json.dumps(found).encode()))


async def search_pulls(
    route: ForgeRoute, conversations: Sequence[Sequence[str]], timeout_s: float
) -> list[_Found | None]:
    """After a failure or the timeout, the remaining conversations are unknown."""
    found: list[_Found | None] = [None] * len(conversations)
    with contextlib.suppress(ForgeError, TimeoutError), convert_shape_errors(route):
        async with asyncio.timeout(timeout_s), open_forge(route) as forge:
            open_pulls = await forge.list_open_pulls()
            for index, branches in enumerate(conversations):
                pull = await _find_pull(forge, branches, open_pulls)
                found[index] = {"pull_number": 0}
                if pull:
                    found[index] = {"pull_number": pull.number, "pull_url": pull.url}
    return found


async def _find_pull(
    forge: Forge, branches: Sequence[str], open_pulls: Sequence[Pull]
) -> Pull | None:
    """Return the latest open pull request of the first branch's stem, or else an ended one."""
    stem = find_stem(branches[0])
    own = [pull for pull in open_pulls if not pull.is_fork and find_stem(pull.branch) == stem]
    if own:
        return max(own, key=lambda pull: pull.number)
    for branch in dict.fromkeys([*branches, stem]):
        if pull := await forge.find_pull(branch):
            return pull
    return None
