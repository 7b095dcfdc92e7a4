"""The program of a sandbox's proxy, for a project with a token.

Besides the network, it serves the forge port, through which git and `cowboy pr` reach the server.
"""

from typing import TYPE_CHECKING

from corral.runner.network import proxy_main
from corral.runner.protocol.forge_route import ForgeRoute

if TYPE_CHECKING:
    from aiohttp import ClientSession
    from aiohttp.web import BaseRequest, StreamResponse


def main() -> None:
    proxy_main.main(serve_forge)


async def serve_forge(
    route: ForgeRoute, http: ClientSession, request: BaseRequest
) -> StreamResponse:
    """Answer a request to the forge port. The handlers are imported late, for a fast start."""
    from corral.runner.forge.pushing.git_proxy import GitProxy

    if not request.path.startswith("/pr/"):
        return await GitProxy(route, http).handle(request)
    from corral.runner.forge.commands.command_handlers import serve_pull_request

    return await serve_pull_request(route, request)
