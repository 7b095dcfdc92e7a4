"""Keep a forge's responses on disk, so that a later process can make conditional requests."""

import contextlib
import json
import time
from pathlib import Path
from typing import Any, Final, NamedTuple

from corral.core.ids import hex_id
from corral.runner.forge.facts import ADDRESS, begins_with_address
from corral.runner.forge.routes import ForgeRoute, hide_token

ENTRY_MAX_BYTES: Final = 4 * 1024 * 1024
UNUSED_MAX_S: Final = 86_400
OMITTED: Final = "(omitted)"
_PRIVATE_KEYS: Final = ("body", "body_html", "body_text", "diff_hunk", "temp_clone_token")


class JsonResponse(NamedTuple):
    """The parsed body of a successful response, with what its headers say about it."""

    body: Any
    etag: str = ""
    has_next_page: bool = False
    total_count: int = 0  # of a list's items on all pages, if the forge says


class ResponseCache:
    """One token's responses with their ETags, in a file for each URL.

    Descriptions and comments are never stored: `OMITTED` replaces each that is not blank, but keeps
    a leading `/corral`. So this serves only a reader that needs no such text. A file that cannot be
    read or written costs nothing but a full response.
    """

    def __init__(self, directory: Path, route: ForgeRoute) -> None:
        self._directory = directory
        self._route = route

    def read(self, url: str) -> JsonResponse | None:
        """Return the stored response for a URL, or None if there is none."""
        path = self._locate(url)
        try:
            response = JsonResponse(**json.loads(path.read_bytes()))
            path.touch()
        except OSError, TypeError, ValueError:
            return None
        return response

    def write(self, url: str, response: JsonResponse) -> None:
        """Store a URL's response, unless it has no ETag or is too large."""
        if not response.etag:
            return
        fields = response._replace(body=_omit_texts(response.body))._asdict()
        content = hide_token(self._route, json.dumps(fields).encode())
        if len(content) <= ENTRY_MAX_BYTES:
            with contextlib.suppress(OSError):
                self._directory.mkdir(mode=0o700, exist_ok=True)
                self._locate(url).write_bytes(content)

    def remove_unused(self) -> None:
        """Delete the responses that no request has needed for a day, whatever their token."""
        oldest_s = time.time() - UNUSED_MAX_S
        with contextlib.suppress(OSError):
            for path in self._directory.iterdir():
                if path.stat().st_mtime < oldest_s:
                    path.unlink()

    def _locate(self, url: str) -> Path:
        return self._directory / hex_id("cowboy/forge-response/1", self._route["token"], url)


def _omit_texts(value: Any, key: str = "") -> Any:
    """Return a JSON value with `OMITTED` in place of the texts that must not be stored."""
    if isinstance(value, dict):
        return {name: _omit_texts(item, name) for name, item in value.items()}
    if isinstance(value, list):
        return [_omit_texts(item) for item in value]
    if key in _PRIVATE_KEYS and isinstance(value, str) and value.strip():
        return f"{ADDRESS} {OMITTED}" if begins_with_address(value) else OMITTED
    return value
