"""The child process of `account`, which asks the forge whose token a project has."""

import asyncio
import contextlib

from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.child_messages import IdentityQuery, serve_request
from corral.runner.forge.facts import Identity


def main() -> None:
    serve_request(IdentityQuery, read_identity)


async def read_identity(query: IdentityQuery) -> Identity | None:
    """Return None if the forge does not say in time."""
    with contextlib.suppress(ForgeError, TimeoutError), convert_shape_errors(query.route):
        async with asyncio.timeout(query.timeout_s), open_forge(query.route) as forge:
            return await forge.read_own_identity()
    return None
