"""Refuse a push that would lose somebody else's change, however git was told to force it.

Most pushes need no download: nobody else has pushed to the branch, or the push only adds commits.
The others are compared with the server's history in a `scratch_repository`.

A push names the commit that it replaces, and the server rejects it if the branch has moved on. So a
commit that arrives during the check or the upload is safe too.
"""

import asyncio
from typing import Final

from corral.runner.forge.pushing import ancestry
from corral.runner.forge.pushing.lost_changes import LossSearch
from corral.runner.forge.pushing.pushes import HEADS, Push, Reader
from corral.runner.forge.pushing.scratch_repository import (
    ScratchError,
    ScratchRepository,
    open_scratch,
)
from corral.runner.forge.records import home_branches
from corral.runner.forge.routes import ForgeRoute

PACK_MAX_BYTES = 100 * 1024 * 1024  # of a push that must be compared, which is held in memory
_LOSES: Final = (
    "this push would lose somebody else's change, commit {commit} of {branch}; "
    "fetch and merge that branch, and push without force"
)
_UNCHECKED: Final = (
    "somebody else has pushed to {branch}, and this push could not be shown to keep their changes "
    "({cause}); fetch and merge that branch, and push without force"
)


async def find_objection(route: ForgeRoute, push: Push, read: Reader) -> str:
    """Return why a push is refused for losing somebody else's change, or "" if it loses none.

    `read` returns more bytes of the push's request.
    """
    for ref, old in push.replaced.items():
        branch = ref.removeprefix(HEADS)
        foreign_tips = await asyncio.to_thread(home_branches.read_foreign_tips, route, branch, old)
        if not foreign_tips or await ancestry.only_adds_commits(push, ref, read):
            continue
        try:
            async with open_scratch(route, old) as scratch:
                search = await _prepare_search(scratch, route, push, ref, read)
                lost = await search.find_lost(foreign_tips)
        except ScratchError as error:
            return _UNCHECKED.format(branch=branch, cause=error)
        except OSError as error:
            return _UNCHECKED.format(branch=branch, cause=error.strerror or error)
        if lost:
            return _LOSES.format(commit=lost[:7], branch=branch)
    return ""


async def _prepare_search(
    scratch: ScratchRepository, route: ForgeRoute, push: Push, ref: str, read: Reader
) -> LossSearch:
    """Load what is needed to find changes that a push would lose, and return the search.

    The temporary repository gets the base branches, the branch as the server has it, and the
    push's pack.
    """
    pack = await push.read_pack(read, PACK_MAX_BYTES + 1)
    if len(pack) > PACK_MAX_BYTES:
        raise ScratchError(f"it has over {PACK_MAX_BYTES >> 20} MiB")
    sources = {"refs/bases/default": "HEAD"}
    if route["base"]:
        sources["refs/bases/chosen"] = HEADS + route["base"]
    bases = [base for base, source in sources.items() if await scratch.fetch(f"{source}:{base}")]
    old = push.replaced[ref]
    if not await scratch.fetch(f"{old}:refs/old"):
        raise ScratchError("the server has not sent the branch")
    if pack:
        await scratch.run("index-pack", "--stdin", "--fix-thin", stdin=pack)
    new = push.commits[ref]
    is_deletion = not new.strip("0")
    return LossSearch(scratch, bases, old, "" if is_deletion else new)
