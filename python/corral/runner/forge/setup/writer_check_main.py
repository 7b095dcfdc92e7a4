"""A child process that finds out whether a token can tell who may write its repository.

It reads a route from standard input. It prints `true`, `false`, or `null` if the forge has failed.
"""

import asyncio
import json
import sys
from typing import Final

from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.routes import ForgeRoute

TIMEOUT_S: Final = 30.0


def main() -> None:
    json.dump(asyncio.run(check_writers(json.load(sys.stdin))), sys.stdout)


async def check_writers(route: ForgeRoute) -> bool | None:
    try:
        async with asyncio.timeout(TIMEOUT_S), open_forge(route) as forge:
            return await forge.knows_writers()
    except ForgeError, TimeoutError:
        return None
