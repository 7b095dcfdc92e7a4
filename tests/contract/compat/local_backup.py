"""Back up the stores of a `corral up --bridge`, or erase and restore them.

It runs with the code of any release.
Usage: local_backup.py make|restore DIRECTORY BACKUP
"""

import subprocess
import sys
from pathlib import Path

try:
    from corral.backup import create, restore
    from corral.backup.paths import Host, Place
except ImportError:  # release 0.1
    from corral.backup.places import Host, Place

    from corral.backup import making as create
    from corral.backup import restoring as restore

create_backup = getattr(create, "create_backup", None) or create.make  # `make` until 0.2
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
    create_backup(host, BACKUP, print)
else:
    for place in host.places().values():
        for file in place.folder.glob(f"{place.database}*"):
            file.unlink()
    empty = "DROP SCHEMA public CASCADE; CREATE SCHEMA public"
    subprocess.run(["psql", host.ledger, "-qc", empty], check=True)
    restore.restore(host, BACKUP, print)
