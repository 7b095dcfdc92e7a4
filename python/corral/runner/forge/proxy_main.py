"""A sandbox's proxy that also serves the forge port. It imports the handlers on first use."""

from typing import TYPE_CHECKING

from corral.runner.network import proxy_main
from corral.runner.protocol.forge_route import ForgeRoute

if TYPE_CHECKING:
    from aiohttp import ClientSession
    from aiohttp.web import BaseRequest, StreamResponse


def main() -> None:
    proxy_main.main(serve_forge)


async def serve_forge(
    route: ForgeRoute, http: "ClientSession", request: "BaseRequest"
) -> "StreamResponse":
    from corral.runner.forge.git_proxy import GitProxy

    if not request.path.startswith("/pr/"):
        return await GitProxy(route, http).handle(request)
    from corral.runner.forge.pull_requests import serve_pull_request

    return await serve_pull_request(route, request)
