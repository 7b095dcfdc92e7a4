"""What a sandbox reaches on its proxy's forge port."""

import aiohttp
from aiohttp import web

from corral.runner.forge.git_proxy import GitProxy
from corral.runner.forge.routes import ForgeRoute


class ForgeServer:
    """Passes each request to git's proxy or to the commands for pull requests."""

    def __init__(self, route: ForgeRoute, http: aiohttp.ClientSession) -> None:
        self._git = GitProxy(route, http)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        return await self._git.handle(request)
