"""Record which agents `corral up --bridge` has invited to its room."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.errors import CorralError
from corral.local.servers.redis import write_private
from corral.local.stack.bridge import SYNAPSE, BridgeStack

RECORD_FILE: Final = "invited.json"
TOKEN_FILE: Final = "access_token"  # noqa: S105  of the account that invites


def list_invited(stack: BridgeStack) -> list[str]:
    """Return the invited ghosts. Each of Synapse's databases has its own room."""
    return read_record(stack.base).get(stack.options.synapse_database, [])


def are_all_invited(stack: BridgeStack) -> bool:
    """False if the record cannot be read."""
    try:
        return set(stack.ghosts) <= set(list_invited(stack))
    except CorralError, OSError:
        return False


def record_invited(stack: BridgeStack, ghosts: list[str]) -> None:
    record = read_record(stack.base) | {stack.options.synapse_database: ghosts}
    write_private(stack.base / SYNAPSE / RECORD_FILE, json.dumps(record))


def reset_if_new(stack: BridgeStack) -> None:
    """A database that Synapse is about to create has neither the account nor the room."""
    if stack.options.synapse_database == "sqlite":
        is_new = bool(files.describe_loss(stack.base / SYNAPSE / "synapse.db"))
    else:
        is_new = SYNAPSE not in stack.known_databases
    with suppress(CorralError):  # the room's set-up reports an unreadable record
        if is_new and list_invited(stack):
            record = read_record(stack.base)
            del record[stack.options.synapse_database]
            write_private(stack.base / SYNAPSE / RECORD_FILE, json.dumps(record))


def read_record(directory: Path) -> dict[str, list[str]]:
    file = directory / SYNAPSE / RECORD_FILE
    return {} if files.describe_loss(file) else files.read_config(file)
