"""The agents' homes in the backup of a NixOS host."""

import json
import os
import pwd
import shutil
import tarfile

import pytest

from corral.backup import archive
from corral.backup.homes import Home
from corral.core.errors import ConfigError, StorageError
from tests.contract.conftest import reachable

__all__ = ["reachable"]
HOME = "cowboy-agents/scout"
PERSON = "isolated/scout.people/person-1"
KEPT = (".codex/sessions/one", f"{PERSON}/home/.claude/two", f"{PERSON}/work/.cache/uv/fixture")
LEFT_OUT = (
    ".npm/_cacache/index",
    "isolated/scout/.cache/pip/wheel",
    "isolated/.try-1/clone",
    "isolated/scout.tmp/1/tmp/file",
    "channels/clones/ci-abcde/.env",
    f"{PERSON}/check/anything",
    f"{PERSON}/home/.cache/uv/wheel",
    f"{PERSON}/home/.local/share/nix/root/nix/store/hello",
)


@pytest.fixture
def home(house, monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None)
    folder = house.lib / HOME
    homes = [
        {"agent": name, "user": house.host.bridge_user, "folder": str(folder.with_name(name))}
        for name in ("scout", "never-started")
    ]
    house.put({"etc/corral/homes.json": json.dumps({"homes": homes}).encode()})
    house.put({f"lib/{HOME}/{name}": name.encode() for name in (*KEPT, *LEFT_OUT)})
    return folder


def test_a_new_host_gets_the_homes_without_caches_or_linked_files(house, home):
    (home / "link").symlink_to(house.lib / "cowboy/secrets")
    os.mkfifo(home / "pipe")
    assert not house.backup().missing
    shutil.rmtree(house.lib)
    house.restore()
    restored = {name: text for name, text in house.state().items() if name.startswith(HOME)}
    assert restored == {f"{HOME}/{name}": name.encode() for name in KEPT}
    assert (home / "link").is_symlink()


def test_a_restore_sets_newer_work_aside_and_writes_through_no_link(house, home):
    house.backup()
    (home / "newer").touch()
    (home / ".codex").rename(house.base / "outside")
    (home / ".codex").symlink_to(house.base / "outside")
    house.put({"outside/sessions/one": b"untouched"})
    with pytest.raises(StorageError, match=HOME):
        house.restore()
    house.restore(replace=True)
    assert (home / KEPT[0]).read_text() == KEPT[0]
    assert (house.base / "outside/sessions/one").read_text() == "untouched"
    (newer,) = home.parent.glob("*/newer")
    assert any(f"previous home is in {newer.parent};" in line for line in house.said)


def test_a_host_without_the_option_does_not_drop_the_homes(house, home):
    house.backup()
    (house.base / "etc/corral/homes.json").unlink()
    with pytest.raises(ConfigError, match=r"homes/scout\.tar"):
        house.restore(replace=True)


@pytest.mark.parametrize("moment", ["a", "a/b", "a/b/file"])
def test_a_folder_that_becomes_a_link_meanwhile_is_not_followed(house, moment):
    house.put({"home/a/b/file": b"own", "other/b/file": b"private"})
    root = house.base / "home"

    def swap(path):
        if path == root / moment:
            (root / "a").rename(house.base / "moved")
            (root / "a").symlink_to("../other")
        return False

    with house.target.open("wb") as file:
        archive.pack(root, file, swap, {})
    assert b"private" not in house.target.read_bytes()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_reads_and_writes_as_the_agent(reachable):
    home = Home(agent="scout", user="nobody", folder=reachable / "agents/scout")
    with tarfile.open(reachable / "old.tar", "w") as tar:
        tar.addfile(tarfile.TarInfo("notes"))
    umask = os.umask(0o077)
    try:
        home.restore(reachable / "old.tar", print)
    finally:
        os.umask(umask)
    assert (home.folder / "notes").stat().st_uid == pwd.getpwnam("nobody").pw_uid

    (reachable / "secret").touch(mode=0o600)
    (home.folder / "hard").hardlink_to(reachable / "secret")
    missing = []
    with (reachable / "new.tar").open("wb") as file:
        home.back_up(missing, file)
    assert [one.path for one in missing] == [str(home.folder / "hard")]
