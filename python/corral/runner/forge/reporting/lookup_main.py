"""The child process of `lookups`, which asks the forge about some branches."""

import asyncio
import contextlib
from dataclasses import replace

from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.child_messages import BranchQuery, serve_request
from corral.runner.forge.statuses import fact_readers
from corral.runner.forge.statuses.status import Status, make_status


def main() -> None:
    serve_request(BranchQuery, read_statuses)


async def read_statuses(query: BranchQuery) -> dict[str, Status]:
    """Look up all branches at once. After a failure or the timeout, return what is known."""
    statuses: dict[str, Status] = {}

    async def look_up(branch: str) -> None:
        with contextlib.suppress(ForgeError):
            async with open_forge(query.route) as forge:
                facts = await fact_readers.read_branch(forge, branch)
                if facts.pull:
                    facts = facts._replace(pull=replace(facts.pull, body=""))
                statuses[branch] = make_status(facts)  # first, because reading checks can fail
                if query.wants_checks and statuses[branch].is_open:
                    statuses[branch] = make_status(await fact_readers.add_own_failure(forge, facts))
                    statuses[branch] = make_status(await fact_readers.add_checks(forge, facts))

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(query.timeout_s):
            await asyncio.gather(*map(look_up, query.branches))
    return statuses
