"""The choice of a route's forge."""

import contextlib
from collections.abc import AsyncIterator
from typing import Final

import aiohttp

from corral.core.http.client import open_session
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.gitea import Gitea
from corral.runner.forge.api.github import GitHub
from corral.runner.forge.api.gitlab import GitLab
from corral.runner.forge.routes import ForgeRoute

REQUEST_TIMEOUT_S: Final = 60.0
SHAPE_ERRORS: Final = (LookupError, TypeError, AttributeError, ValueError)
FORGES: Final[dict[str, type[Forge]]] = {"github": GitHub, "gitlab": GitLab, "gitea": Gitea}


@contextlib.asynccontextmanager
async def open_forge(route: ForgeRoute) -> AsyncIterator[Forge]:
    """A response of the wrong shape leaves the block as a `ForgeError`."""
    async with open_session(aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S)) as http:
        try:
            yield FORGES[route["kind"]](http, route)
        except SHAPE_ERRORS as error:
            message = f"{route['url']} does not respond like {route['kind']}"
            raise ForgeError(message, hint="check the project's forge and forge_url") from error
