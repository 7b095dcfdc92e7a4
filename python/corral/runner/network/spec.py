"""What one proxy is told. It holds keys, so it travels in a variable that stays outside."""

from typing import Final, NotRequired, TypedDict

from corral.runner.protocol.forge_route import ForgeRoute

SPEC_VARIABLE: Final = "CORRAL_PROXY_SPEC"
LOOPBACK: Final = "127.0.0.1"
FORGE_PORT: Final = 61079
UNPRIVILEGED_PORT_MIN: Final = 1024


class Route(TypedDict):
    """Requests to `port` below `path` go to `origin`, with the `key` in the `header`."""

    port: int
    origin: str
    path: str
    header: str
    key: str
    placeholder: str
    extra_headers: NotRequired[list[tuple[str, str]]]  # the operator's, which the agent may send
    secrets: NotRequired[dict[str, str]]  # by placeholder


class Relay(TypedDict):
    """Connections to `address` and `port` inside go to the same port of the host `name`."""

    address: str
    port: int
    name: str


class MeterSpec(TypedDict):
    """Where the model calls are counted; see `counting.files`."""

    path: str  # of the gate and the bell, without a suffix
    is_strict: bool  # the user has set a cap, so what cannot be counted is refused


class Spec(TypedDict):
    port: int
    relays: list[Relay]
    routes: list[Route]
    allowed: list[str]
    closed: list[str]
    granted: str  # a file with further hosts, or nothing
    logs: list[str]  # the files that list refusals
    api_errors: str  # see `Egress`
    variables: dict[str, str]  # the operator's own proxy and certificates
    forge: NotRequired[ForgeRoute]
    meter: NotRequired[MeterSpec]
