"""What the running gateway reads of its settings. Without pydantic, it needs 7 MiB less."""

from dataclasses import dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING, Self

from corral.core.http.limits import HttpLimits
from corral.gateway.addresses import ListenAddress
from corral.gateway.card import Profile
from corral.gateway.domain import Limits
from corral.gateway.redis_connection import Stream

if TYPE_CHECKING:
    from corral.gateway.settings import GatewaySettings

type Settings = GatewaySettings | PlainSettings


@dataclass(frozen=True)
class PlainSettings:
    """Each field is the attribute of `GatewaySettings` with the same name."""

    socket: Path
    socket_mode: int
    state_dir: Path
    database: Path
    metrics_dir: Path | None
    clients: dict[str, Path]
    descriptions: dict[str, str]
    profiles: dict[str, Profile]
    streams: dict[str, Stream]
    limits: Limits
    http_limits: HttpLimits
    stream_repeats_reply: bool
    base_url: str
    has_base_url: bool
    listen: str
    address: ListenAddress | None
    tls: bool
    tls_cert_file: Path | None
    tls_key_file: Path | None

    @classmethod
    def load(cls) -> Self:
        """Imports pydantic, so call it in a child process."""
        from corral.core.settings import load
        from corral.gateway.settings import GatewaySettings

        settings = load(GatewaySettings)
        return cls(**{field.name: getattr(settings, field.name) for field in fields(cls)})
