"""Generate the appservice registration: the bridge's URL, tokens and users.

Synapse reads it from `app_service_config_files` at startup. The output is JSON, which is valid
YAML and needs no further quoting rules.
"""

import json
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from corral.core.errors import ConfigError

if TYPE_CHECKING:
    from corral.bridge.settings import BridgeSettings

TOKEN_BYTES_MIN: Final = 16
# The characters allowed in a localpart, without those of historical user ids.
_LOCALPART: Final = re.compile(r"[a-z0-9._=/+-]{1,200}")


@dataclass(frozen=True)
class Registration:
    """One appservice. `ghosts` are localparts; the bridge's own user is `sender_localpart`."""

    id: str
    url: str
    server_name: str
    sender_localpart: str
    ghosts: tuple[str, ...]
    as_token: str = field(repr=False)
    hs_token: str = field(repr=False)


def from_settings(settings: BridgeSettings) -> Registration:
    """Build the registration from the settings."""
    if settings.has_accounts:
        raise ConfigError("agents with accounts need no registration")
    return Registration(
        id=settings.appservice_id,
        url=settings.appservice_url,
        server_name=settings.server_name,
        sender_localpart=settings.sender_localpart,
        ghosts=tuple(settings.ghosts.values()),
        as_token=settings.as_token.get_secret_value(),
        hs_token=settings.hs_token.get_secret_value(),
    )


def build_document(registration: Registration) -> dict[str, Any]:
    """Build the registration for Synapse. Raises `ConfigError` if Synapse would reject it."""
    _check(registration)
    users = sorted({registration.sender_localpart, *registration.ghosts})
    return {
        "id": registration.id,
        "url": registration.url,
        "as_token": registration.as_token,
        "hs_token": registration.hs_token,
        "sender_localpart": registration.sender_localpart,
        # The bridge has its own rate limits. The homeserver's would only delay replies.
        "rate_limited": False,
        "receive_ephemeral": False,
        "namespaces": {
            "users": [_exclusive(user, registration.server_name) for user in users],
            "aliases": [],
            "rooms": [],
        },
    }


def serialise(registration: Registration) -> str:
    """Serialise the registration.

    It holds both tokens, so its file needs mode 0600, or 0640 with Synapse's group.
    """
    return json.dumps(build_document(registration), indent=2, ensure_ascii=True) + "\n"


def _exclusive(localpart: str, server_name: str) -> dict[str, Any]:
    """Match exactly one user: `@scout` must not claim `@scouting` or a user of another server."""
    user_id = f"@{localpart}:{server_name}"
    return {"exclusive": True, "regex": f"^{re.escape(user_id)}$"}


def _check(registration: Registration) -> None:
    localparts = (registration.sender_localpart, *registration.ghosts)
    for localpart in localparts:
        if not _LOCALPART.fullmatch(localpart):
            raise ConfigError(
                f"registration: {localpart!r} cannot be the local part of a Matrix user id",
                hint="use a-z, 0-9 and . _ = - / +",
                ids={"localpart": localpart},
            )
        if localparts.count(localpart) > 1:
            raise ConfigError(
                f"registration: the user {localpart} is named twice",
                hint="each agent needs a user of its own, beside the bridge's own",
                ids={"localpart": localpart},
            )
    for name in ("as_token", "hs_token"):
        if len(getattr(registration, name).encode()) < TOKEN_BYTES_MIN:
            raise ConfigError(
                f"registration: {name} is shorter than {TOKEN_BYTES_MIN} bytes",
                hint="make one with: head -c 32 /dev/urandom | base64",
            )
    if registration.as_token == registration.hs_token:
        raise ConfigError(
            "registration: as_token and hs_token are the same",
            hint="generate two different tokens",
        )
