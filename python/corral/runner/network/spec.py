"""What one proxy is told. It holds keys, so it travels in a variable that stays outside."""

from typing import Final, TypedDict

SPEC_VARIABLE: Final = "CORRAL_PROXY_SPEC"


class Route(TypedDict):
    """Requests to `port` below `path` go to `origin`, with the `key` in the `header`."""

    port: int
    origin: str
    path: str
    header: str
    key: str
    placeholder: str


class Spec(TypedDict):
    port: int
    relays: list[str]  # the machine's servers that have the same port inside
    routes: list[Route]
    allowed: list[str]
    closed: list[str]
    granted: str  # a file with further hosts, or nothing
    logs: list[str]  # the files that list refusals
    retry_after: str  # see `Egress`
    variables: dict[str, str]  # the operator's own proxy and certificates
