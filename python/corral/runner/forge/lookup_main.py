"""Read a route and branches from standard input, and print what the server has for them."""

import asyncio
import contextlib
import json
import sys

from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.push_texts import Finding
from corral.runner.forge.routes import ForgeRoute, hide_token


def main() -> None:
    route, branches = json.load(sys.stdin)
    findings = asyncio.run(read_findings(route, branches))
    sys.stdout.buffer.write(hide_token(route, json.dumps(findings).encode()))


async def read_findings(route: ForgeRoute, branches: list[str]) -> dict[str, Finding]:
    """Leave out the branches about which the server could not be asked."""
    findings = {}
    with contextlib.suppress(ForgeError):
        async with open_forge(route) as forge:
            for branch in branches:
                commit = await forge.read_branch(branch) or ""
                if pull := await forge.find_pull(branch):
                    findings[branch] = Finding(commit, pull.url, pull.state, pull.head)
                else:
                    findings[branch] = Finding(commit)
    return findings
