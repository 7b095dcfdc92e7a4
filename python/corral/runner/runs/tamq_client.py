"""Requests to TAMQ, with failures classified for retrying a wake."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from corral.tamq.client import AsyncClient, NoResponseError
from corral.tamq.errors import TamqError

ASK_TIMEOUT_S: Final = 5.0
PAGES_MAX: Final = 64


class RequestError(Exception):
    """TAMQ refused or did not respond. If ``doubtful``, the request may have taken effect."""

    def __init__(self, code: str, *, retryable: bool, doubtful: bool = False) -> None:
        super().__init__(code)
        self.code = code
        self.retryable = retryable
        self.doubtful = doubtful


async def send_request(socket: str, fields: Mapping[str, object]) -> dict[str, Any]:
    """Send a request and return the response. Raises `RequestError`."""
    try:
        return await AsyncClient(Path(socket), ASK_TIMEOUT_S).request(fields)
    except TamqError as error:
        doubtful = isinstance(error, NoResponseError)
        failure = RequestError(error.code, retryable=error.retryable, doubtful=doubtful)
        raise failure from error.__cause__  # `doctor` looks for a PermissionError


async def is_live(socket: str, endpoint_id: str) -> bool:
    """Whether a session is still registered. Raises `RequestError`."""
    cursor: str | None = None
    for _ in range(PAGES_MAX):
        request = {"op": "endpoints"}
        if cursor:
            request["cursor"] = cursor
        page = await send_request(socket, request)
        if any(endpoint.get("endpoint_id") == endpoint_id for endpoint in page["endpoints"]):
            return True
        cursor = page.get("cursor")
        if cursor is None:
            return False
    return True  # too many endpoints to check; assume it is live
