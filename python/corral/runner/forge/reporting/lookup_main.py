"""The child process of `lookups`, which asks the forge about some branches.

It reads a route and the branches from standard input, and prints each one's `Status` as JSON.
"""

import asyncio
import contextlib
import json
import sys

from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.routes import ForgeRoute, hide_token
from corral.runner.forge.statuses import fact_readers
from corral.runner.forge.statuses.status import Status, make_status


def main() -> None:
    """Read a route and branches from stdin, and print each branch's status as JSON."""
    route, branches, wants_checks, timeout_s = json.load(sys.stdin)
    lookup = _Lookup(route, wants_checks=wants_checks)
    asyncio.run(lookup.ask(branches, timeout_s))
    sys.stdout.buffer.write(hide_token(route, json.dumps(lookup.statuses).encode()))


class _Lookup:
    """One query to the forge in progress, which collects each branch's status in `statuses`.

    After a failure or the timeout, they have what was known by then.
    """

    def __init__(self, route: ForgeRoute, *, wants_checks: bool) -> None:
        self.statuses: dict[str, Status] = {}
        self._route = route
        self._wants_checks = wants_checks

    async def ask(self, branches: list[str], timeout_s: float) -> None:
        """Look up all branches at the same time, for at most `timeout_s`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await asyncio.gather(*map(self._ask_about, branches))

    async def _ask_about(self, branch: str) -> None:
        """Look up one branch. Its status is stored before the checks are read, which can fail."""
        with contextlib.suppress(ForgeError):
            async with open_forge(self._route) as forge:
                facts = await fact_readers.read_branch(forge, branch)
                if facts.pull:
                    facts = facts._replace(pull=facts.pull._replace(body=""))
                status = make_status(facts)
                self.statuses[branch] = status
                if self._wants_checks and status.is_open:
                    facts = await fact_readers.add_checks(forge, facts)
                    self.statuses[branch] = make_status(facts)
