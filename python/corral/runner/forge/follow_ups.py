"""What a follow-up turn may push: further commits of its pull request, while they merge nothing."""

import asyncio
from collections.abc import Awaitable, Callable

from corral.runner.forge import ancestry, pushes, readings
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.pushes import HEADS, Push
from corral.runner.forge.routes import ForgeRoute
from corral.runner.forge.status import Facts, make_status


async def find_objection(
    route: ForgeRoute, push: Push, read: Callable[[int], Awaitable[bytes]]
) -> str:
    """Return why the push is refused, or nothing. What it reads is added to the push's `head`."""
    branch = route["follow_up"]["branch"]
    ref = HEADS + branch
    if list(push.commits) != [ref]:
        return f"a follow-up may push only the branch {branch}"
    if objection := pushes.find_objection([route["branch"]], push):
        return objection
    start = len(push.head) - len(b"PACK")
    push.head += await read(ancestry.PREFIX_MAX_BYTES)
    old = push.replaced.get(ref, "")
    pack = bytes(push.head[start:])
    if not await asyncio.to_thread(ancestry.is_fast_forward, old, push.commits[ref], pack):
        return "a follow-up may only add commits to the branch that the server has; fetch and merge"
    try:
        return await _ask_forge(route)
    except ForgeError as error:
        return f"the forge does not say whether the pull request is approved: {error.message}"


async def _ask_forge(route: ForgeRoute) -> str:
    async with open_forge(route) as forge:
        pull = await forge.read_pull(route["follow_up"]["number"])
        if pull is None or pull.state != "open":
            return "the pull request is no longer open"
        if pull.merges_itself:
            return "the pull request is now set to merge by itself, so only a person may push to it"
        facts = await readings.add_reviews(forge, Facts(pull.head, pull))
    if make_status(facts).may_be_approved:
        return "the pull request is now approved, so only a person may push to it"
    return ""
