"""Download an upload from a forge. The token goes with the first request at most."""

from http import HTTPStatus
from typing import Final, NamedTuple
from urllib.parse import urljoin

import aiohttp
from yarl import URL

from corral.core.http.client import open_session
from corral.core.text import printable
from corral.runner.forge.api.client import Client, ForgeError
from corral.runner.forge.facts import Upload

REDIRECTS_MAX: Final = 5
TIMEOUT_S: Final = 60.0


class TooLargeError(Exception):
    """A file has more bytes than the caller accepts."""


class Download(NamedTuple):
    """A file's content, and its name if the server gives one."""

    body: bytes
    name: str


async def download_upload(client: Client, upload: Upload, max_bytes: int) -> Download:
    """Return an upload's content. Raises `TooLargeError`, or a `ForgeError` that quotes no URL."""
    url = upload.url
    if upload.needs_token:
        async with client.open_file(url) as response:
            url = _find_redirect(response)
            if not url:
                return await _read_file(response, max_bytes)
    # A session of its own has none of the cookies that the token has earned.
    async with open_session(aiohttp.ClientTimeout(total=TIMEOUT_S)) as http:
        for _ in range(REDIRECTS_MAX):
            target = URL(url, encoded=True)  # quoting it anew would break its signature
            try:
                async with http.get(target, allow_redirects=False) as response:
                    url = _find_redirect(response)
                    if not url:
                        return await _read_file(response, max_bytes)
            except aiohttp.ClientError, OSError, ValueError:
                host = printable(target.host or "")
                hint = f"if a proxy or firewall limits the runner's hosts, allow {host}"
                raise ForgeError(f"the download from {host} has failed", hint=hint) from None
    raise ForgeError("the forge redirects too often")


def _find_redirect(response: aiohttp.ClientResponse) -> str:
    """Return the URL to which a response redirects, or "" if it is no redirect."""
    is_redirect = HTTPStatus.MULTIPLE_CHOICES <= response.status < HTTPStatus.BAD_REQUEST
    if not is_redirect or "Location" not in response.headers:
        return ""
    return urljoin(str(response.url), response.headers["Location"])


async def _read_file(response: aiohttp.ClientResponse, max_bytes: int) -> Download:
    if response.status != HTTPStatus.OK:
        raise ForgeError(f"the forge responds with HTTP {response.status}", response.status)
    disposition = response.content_disposition
    if response.content_type == "text/html" and disposition is None:
        raise ForgeError("the forge responds with a web page", HTTPStatus.FORBIDDEN)  # its login
    if (response.content_length or 0) > max_bytes:
        raise TooLargeError
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > max_bytes:
            raise TooLargeError
    name = disposition.filename if disposition else None
    return Download(bytes(body), name or "")
