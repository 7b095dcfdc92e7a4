"""Copy a new PostgreSQL cluster from a template, which is five times as fast as `initdb`.

All copies have the same system identifier, so a test that needs two different ones runs `initdb`.
"""

import hashlib
import os
import shutil
import subprocess
from pathlib import Path

from corral.local.servers import postgres
from corral.local.stack.topology import passable_base
from tests.harness.conda import TOOLS
from tests.vm.cache import locked, used

FOLDER = TOOLS / f"clusters-{os.geteuid()}"  # the files keep their owner


def copy_cluster(server: postgres.PostgresServer) -> None:
    """Keep existing data. Without a writable cache, leave the server to run `initdb`."""
    if server.data.exists() or not os.access(TOOLS if TOOLS.exists() else TOOLS.parent, os.W_OK):
        return
    sources = (server.binaries.folder / "initdb", Path(postgres.__file__))
    key = hashlib.sha256(b"".join(source.read_bytes() for source in sources)).hexdigest()
    template = FOLDER / f"postgres-{key[:16]}"
    with locked(template.with_suffix(".lock")):
        if not template.exists():
            _create_template(template, server.binaries)
        used(template)
    server.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    _copy_with_owner(template, server.data)


def _create_template(template: Path, binaries: postgres.Binaries) -> None:
    unfinished = template.with_suffix(".new")
    shutil.rmtree(unfinished, ignore_errors=True)
    scratch = passable_base("corral-template-")  # PostgreSQL's user may not reach the cache
    try:
        first = postgres.PostgresServer(scratch / "pg", binaries)
        first.prepare()
        _copy_with_owner(first.data, unfinished)
    finally:
        shutil.rmtree(scratch)
    unfinished.rename(template)


def _copy_with_owner(source: Path, target: Path) -> None:
    subprocess.run(["cp", "--archive", "--reflink=auto", source, target], check=True)
