"""The limits of an HTTP server. Apart from `server`, so that settings load without aiohttp."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """Limits of one server. `memory_max_bytes` applies to each direction separately."""

    header_timeout_s: float = 10.0
    body_timeout_s: float = 30.0  # without progress, in a request or a response
    connections_max: int = 900  # below the usual limit of 1,024 open files
    memory_max_bytes: int = 32 * 1024 * 1024
