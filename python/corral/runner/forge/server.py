"""What a sandbox reaches on its proxy's forge port."""

import aiohttp
from aiohttp import web

from corral.runner.forge.git_proxy import GitProxy
from corral.runner.forge.routes import ForgeRoute


async def serve_forge(
    route: ForgeRoute, http: aiohttp.ClientSession, request: web.BaseRequest
) -> web.StreamResponse:
    if not (request.path.startswith("/pr/") and route["branch"]):
        return await GitProxy(route, http).handle(request)
    if not route["token"]:
        error = f"{route['variable']} holds no token"
        return web.json_response({"error": error, "hint": "tell the operator", "is_usage": False})
    from corral.runner.forge.pull_requests import serve_pull_request

    return await serve_pull_request(route, request)
