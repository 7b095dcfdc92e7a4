"""A local Synapse in backups. The `public` scenario restores a real one on PostgreSQL."""

import contextlib
import json
import os
import pwd
import shutil
import sqlite3
import tempfile
from pathlib import Path

import pytest

from corral.backup.restore import restore
from corral.backup.synapse import SIGNING_KEY, Synapse
from corral.core.errors import ConfigError, StorageError, UsageError

UPLOADS = {"media/local_content/ab/cd/é f": b"photo", "media/local_thumbnails/a/32-32": b""}
TABLES = """PRAGMA journal_mode = WAL;
CREATE TABLE events (id); INSERT INTO events VALUES ('$kept');
CREATE TABLE e2e_one_time_keys_json (id); INSERT INTO e2e_one_time_keys_json VALUES ('used');"""


def configure(house, **changes):
    state = house.lib / "synapse"
    settings = {
        "user": house.host.bridge_user,
        "unit": "matrix-synapse.service",
        "database": f"{state}/home server?.db",
        "signing_key": f"{state}/key",
        "media": f"{state}/media",
    }
    house.put({"etc/corral/synapse.json": json.dumps(settings | changes).encode()})


@pytest.fixture
def state(house):
    """Synapse's folder, after a backup that ran while its database was open."""
    configure(house)
    files = UPLOADS | {"key": b"ed25519", "media/remote_content/a": b"cache"}
    house.put({f"lib/synapse/{name}": content for name, content in files.items()})
    with contextlib.closing(sqlite3.connect(house.host.synapse.database)) as live:
        live.executescript(TABLES)
        assert house.backup().taken[-1].part == "synapse"
    return house.lib / "synapse"


def test_a_restore_brings_back_events_key_and_uploads_but_no_one_time_key(house, state):
    shutil.rmtree(house.lib)
    assert "systemctl start matrix-synapse.service " in house.restore()[1]
    restored = {str(p.relative_to(state)): p.read_bytes() for p in state.rglob("*") if p.is_file()}
    del restored["home server?.db"]
    assert restored == UPLOADS | {"key": b"ed25519"}
    with contextlib.closing(sqlite3.connect(house.host.synapse.database)) as database:
        assert database.execute("SELECT * FROM events").fetchall() == [("$kept",)]
        assert database.execute("SELECT * FROM e2e_one_time_keys_json").fetchall() == []
    assert "bridge_devices" in (house.base / "jobs").read_text()


def test_a_newer_synapse_is_overwritten_only_on_request(house, state):
    (state / "key").write_bytes(b"newer")
    for folder in set(house.lib.iterdir()) - {state}:
        shutil.rmtree(folder)
    with pytest.raises(StorageError, match=f"state already exists in {state}"):
        house.restore()
    commands = restore(house.host, house.target, print, keep_synapse=True)
    assert ((state / "key").read_bytes(), "synapse" in str(commands)) == (b"newer", False)
    assert "bridge_devices" not in (house.base / "jobs").read_text()
    house.restore(replace=True)
    assert (state / "key").read_bytes() == b"ed25519"


@pytest.mark.usefixtures("state")
def test_a_running_or_different_synapse_refuses_the_restore(house):
    shutil.rmtree(house.lib)
    states = "shift 3; for u; do case $u in matrix*) echo active;; *) echo inactive;; esac; done"
    house.program("systemctl", f"#!/bin/sh\n{states}\n")
    with pytest.raises(UsageError, match=r"matrix-synapse\.service: still running"):
        house.restore()
    configure(house, database="postgresql://matrix-synapse@/matrix-synapse")
    with pytest.raises(ConfigError, match="another kind of database"):
        house.restore()
    assert not house.lib.exists()


@pytest.mark.suite("ci")
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_link_leads_only_to_what_synapse_can_read():
    with tempfile.TemporaryDirectory() as name, tempfile.TemporaryFile() as target:
        folder = Path(name)
        os.chown(folder, pwd.getpwnam("nobody").pw_uid, -1)
        (folder / "private").touch(0o600)
        (folder / "key").symlink_to("private")
        server = Synapse(
            user="nobody", unit="", database="", signing_key=folder / "key", media=name
        )
        with pytest.raises(StorageError, match="Permission denied"):
            server.back_up(SIGNING_KEY, target)
    assert os.geteuid() == 0
