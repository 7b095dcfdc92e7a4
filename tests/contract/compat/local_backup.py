"""Back up the stores of a `corral up --bridge`, or erase and restore them, with the old API.

Usage: local_backup.py make|restore DIRECTORY BACKUP
"""

import subprocess
import sys
from pathlib import Path

from corral.backup.places import Host, Place

from corral.backup import making, restoring

BASE, BACKUP = map(Path, sys.argv[2:])


class LocalHost(Host):
    has_bridge = True
    ledger = (BASE / "database").read_text()

    def places(self):
        side = BASE / "agents"
        found = [
            Place("gateway", side / "gateway", "gateway.db"),
            Place("redis", side / "redis/appendonlydir", above=side / "redis"),
            Place("cowboy-scout", side / "state/scout", "ledger.db"),
        ]
        return {place.name: place for place in found}

    def services(self):
        return []


host = LocalHost(etc=BASE / "etc", bridge_user="root")
if sys.argv[1] == "make":
    making.make(host, BACKUP, print)
else:
    for place in host.places().values():
        for file in place.folder.glob(f"{place.database}*"):
            file.unlink()
    empty = "DROP SCHEMA public CASCADE; CREATE SCHEMA public"
    subprocess.run(["psql", host.ledger, "-qc", empty], check=True)
    restoring.restore(host, BACKUP, print)
