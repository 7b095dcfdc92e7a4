"""`--take-over`: carry the permission to the ledger in a file, because a service has no flags."""

import json
import os
import time
from collections.abc import Iterable
from datetime import timedelta
from pathlib import Path
from typing import Final

from corral.bridge.account.claims import TAKE_OVER_WITHIN, allow_take_over
from corral.bridge.ledger.database import Target, connection, faults_named, migrate
from corral.core import files
from corral.local.servers.redis import write_private

REQUEST_FILE: Final = "take-over.json"


def store_request(directory: Path, user_ids: Iterable[str]) -> None:
    until_s = time.time() + TAKE_OVER_WITHIN.total_seconds()
    request = {"accounts": list(user_ids), "until_s": until_s}
    write_private(directory / REQUEST_FILE, json.dumps(request))


async def apply_request(directory: Path, dsn: str) -> None:
    """Call this before the bridge starts, so that the file is gone when the permission is used."""
    path = directory / REQUEST_FILE
    if not os.access(path, os.F_OK):
        return
    request = files.read_config(path)
    left = timedelta(seconds=request["until_s"] - time.time())
    async with connection(Target(dsn)) as database:
        await migrate(database)
        with faults_named():
            await allow_take_over(database, request["accounts"], left)
    path.unlink()
    files.sync_folder(directory)
