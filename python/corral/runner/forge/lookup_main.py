"""Read a route and questions from standard input, and print what the server has for each branch."""

import asyncio
import contextlib
import json
import sys
from typing import Final

from corral.runner.forge import home_branches, readings
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.push_texts import Finding
from corral.runner.forge.routes import ForgeRoute, hide_token
from corral.runner.forge.status import make_status

OTHERS_COMMITS_MAX: Final = 3


def main() -> None:
    route, questions, wants_checks, timeout_s = json.load(sys.stdin)
    lookup = _Lookup(route, wants_checks=wants_checks)
    asyncio.run(lookup.ask(questions, timeout_s))
    sys.stdout.buffer.write(hide_token(route, json.dumps(lookup.findings).encode()))


class _Lookup:
    """The findings so far. A failure or the timeout keeps what is known by then."""

    def __init__(self, route: ForgeRoute, *, wants_checks: bool) -> None:
        self.findings: dict[str, Finding] = {}
        self._route = route
        self._wants_checks = wants_checks

    async def ask(self, questions: dict[str, list[str]], timeout_s: float) -> None:
        """`questions` has each branch, with the commits that the pushes in question replaced."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await asyncio.gather(*map(self._ask_about, questions, questions.values()))

    async def _ask_about(self, branch: str, replaced: list[str]) -> None:
        with contextlib.suppress(ForgeError):
            async with open_forge(self._route) as forge:
                facts = await readings.read_branch(forge, branch)
                if facts.pull:
                    facts = facts._replace(pull=facts.pull._replace(body=""))
                finding = self.findings[branch] = Finding(make_status(facts))
                if facts.commit and replaced:
                    dropped = await _find_dropped(forge, branch, replaced, facts.commit)
                    finding = self.findings[branch] = finding._replace(dropped=dropped)
                if self._wants_checks and finding.status.is_open:
                    facts = await readings.add_checks(forge, facts)
                    self.findings[branch] = finding._replace(status=make_status(facts))


async def _find_dropped(forge: Forge, branch: str, replaced: list[str], head: str) -> str:
    """Return somebody else's commit that the branch had before these pushes, and now lacks."""
    others = home_branches.read_commits(forge.route, branch).others
    for commit in reversed(others[-OTHERS_COMMITS_MAX:]):
        if await forge.has_ancestor(head, commit) is not False:
            continue
        if commit in replaced or await forge.has_ancestor(replaced[0], commit):
            return commit
    return ""
