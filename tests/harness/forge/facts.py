"""Calls to a forge's API module, for a mock or a `GiteaRepository`."""

import asyncio

from corral.runner.forge.api.forges import open_forge


def connect(server):
    route = {name: getattr(server, name) for name in ("kind", "url", "repository", "token")}
    return open_forge(route | {"variable": "SHOP_TOKEN", "base": "", "secrets": []})


def ask(server, method, *arguments, **options):
    """Call one method of a new `Forge`, which remembers nothing."""

    async def call():
        async with connect(server) as forge:
            return await getattr(forge, method)(*arguments, **options)

    return asyncio.run(call())
