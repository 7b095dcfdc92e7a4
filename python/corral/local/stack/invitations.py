"""Record which agents `corral up --bridge` has invited to its room."""

import json
from typing import Final

from corral.core import files
from corral.core.errors import CorralError
from corral.local.servers.redis import write_private
from corral.local.stack.bridge import SYNAPSE, BridgeStack

RECORD_FILE: Final = "invited.json"


def list_invited(stack: BridgeStack) -> list[str]:
    """Return the invited ghosts. Each of Synapse's databases has its own room."""
    return _read_record(stack).get(stack.options.synapse_database, [])


def are_all_invited(stack: BridgeStack) -> bool:
    """False if the record cannot be read."""
    try:
        return set(stack.ghosts) <= set(list_invited(stack))
    except (CorralError, OSError):
        return False


def record_invited(stack: BridgeStack, ghosts: list[str]) -> None:
    record = _read_record(stack) | {stack.options.synapse_database: ghosts}
    write_private(stack.base / SYNAPSE / RECORD_FILE, json.dumps(record))


def _read_record(stack: BridgeStack) -> dict[str, list[str]]:
    file = stack.base / SYNAPSE / RECORD_FILE
    return files.read_config(file) if file.exists() else {}
