"""The names of the devices that hold the bridge's encryption keys."""

import secrets
from typing import Final

DEVICE_PREFIX: Final = "CORRAL_E2EE_"
DEVICE_NAME: Final = "Corral bridge"


def generate_device_id() -> str:
    return DEVICE_PREFIX + secrets.token_hex(6).upper()
