"""Open the API client for a route's kind of forge."""

import contextlib
from collections.abc import AsyncIterator
from typing import Final

import aiohttp

from corral.core.http.client import open_session
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import convert_shape_errors
from corral.runner.forge.api.gitea import Gitea
from corral.runner.forge.api.github import GitHub
from corral.runner.forge.api.gitlab import GitLab
from corral.runner.forge.routes import ForgeRoute

REQUEST_TIMEOUT_S: Final = 60.0
FORGES: Final[dict[str, type[Forge]]] = {"github": GitHub, "gitlab": GitLab, "gitea": Gitea}


@contextlib.asynccontextmanager
async def open_forge(route: ForgeRoute) -> AsyncIterator[Forge]:
    """Yield the API of the route's repository, with an HTTP session that lasts for the block.

    A response of an unexpected shape raises one of `client.SHAPE_ERRORS` inside the block, which
    leaves it as a `ForgeError`.
    """
    async with open_session(aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S)) as http:
        with convert_shape_errors(route):
            yield FORGES[route["kind"]](http, route)
