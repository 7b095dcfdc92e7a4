"""Restoring the folder of a `corral up` destroys nothing, and writes only inside that folder."""

import errno
import os
import stat
import tarfile

import pytest
from click.testing import CliRunner

from corral.backup import archive
from corral.backup.create import create_backup
from corral.backup.paths import Place
from corral.backup.restore import verify_backup
from corral.core.errors import ConfigError, StorageError, UsageError
from corral.local.backups.layout import FILES, LAYOUT_FILE, Layout, LocalHost
from corral.local.backups.restore import restore
from corral.local.stack import lifecycle
from corral.local.starting import options as up_options
from corral.main import cli

CLONES = "state/scout/channels/checkouts-scout/a2a"


def back_up(house, folder, monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None)  # it would wait for every other test
    layout = Layout(directory=folder, agents=[], postgres_major=None, synapse_database="sqlite")
    writers = {
        LAYOUT_FILE: lambda file: file.write(layout.model_dump_json().encode()),
        FILES: lambda file: archive.pack(folder, file, lambda _: False, {}),
    }
    create_backup(house.host, house.target, print, writers)


@pytest.fixture
def folder(house, monkeypatch):
    """A deployment without stores. Its file `state` has changed since the backup."""
    folder = house.base / "up"
    house.put({"up/state": b"old"})
    (folder / "link").symlink_to(house.lib)
    back_up(house, folder, monkeypatch)
    house.put({"up/state": b"new"})
    return folder


def test_a_refused_restore_changes_nothing(house, folder):
    with pytest.raises(StorageError, match="is not empty"):
        restore(folder, house.target, print, replace=False)
    with lifecycle.locked(folder), pytest.raises(UsageError, match="is running"):
        restore(folder, house.target, print, replace=True)
    with pytest.raises(UsageError, match="inside the deployment"):
        restore(house.base, house.target, print, replace=True)
    with pytest.raises(ConfigError, match="backup of a `corral up`"):
        house.restore(replace=True)
    (house.target / "deployment" / FILES).write_bytes(b"cut")
    with pytest.raises(StorageError, match="is damaged"):
        restore(folder, house.target, print, replace=True)
    assert (folder / "state").read_text() == "new"


def test_replaced_state_is_kept_and_the_restored_one_is_private(house, folder):
    restore(folder, house.target, print, replace=True)
    assert [path.read_text() for path in sorted(folder.rglob("state"))] == ["new", "old"]
    assert [stat.S_IMODE(path.stat().st_mode) for path in (folder, folder / "state")] == [
        0o700,
        0o600,
    ]
    assert (folder / "link").is_symlink()
    assert up_options.parse(["--dir", str(folder)]).dir == folder


@pytest.mark.parametrize("clones", ["clones", CLONES])
@pytest.mark.parametrize("name", [".git/config", ".claude/settings.local.json"])
def test_a_clones_hooks_and_rules_follow_it_to_another_folder(house, monkeypatch, name, clones):
    old, new = house.base / "up", house.base / "new"
    content = f'"{old}/{clones}/shop/file"'.encode()
    house.put({f"up/{clones}/shop/{name}": content, f"outside/{name}": content})
    (old / clones / "link").symlink_to(house.base / "outside")
    back_up(house, old, monkeypatch)
    restore(new, house.target, print, replace=False)
    assert (new / clones / "shop" / name).read_text() == f'"{new}/{clones}/shop/file"'
    assert (house.base / "outside" / name).read_bytes() == content


def test_nothing_starts_after_an_interrupted_restore(house, folder, monkeypatch):
    def fail(*_):
        raise OSError

    monkeypatch.setattr(archive, "unpack", fail)
    with pytest.raises(StorageError):
        restore(folder, house.target, print, replace=True)
    with pytest.raises(ConfigError, match="was interrupted"):
        up_options.parse(["--dir", str(folder)])


@pytest.mark.parametrize("name", ["../outside", "{tmp_path}/outside", "link"])
def test_an_archive_cannot_write_outside_the_folder(tmp_path, name):
    link = tarfile.TarInfo("link")
    link.type, link.linkname = tarfile.SYMTYPE, "../outside"
    with tarfile.open(tmp_path / FILES, "w") as tar:
        tar.addfile(link)
        tar.addfile(tarfile.TarInfo(name.format(tmp_path=tmp_path)))
    (tmp_path / "up").mkdir()
    with pytest.raises((StorageError, FileExistsError)):
        archive.unpack(tmp_path / FILES, tmp_path / "up")
    assert not (tmp_path / "outside").exists()


def run_backup(folder, target, monkeypatch):
    # With one small store, no service has to run.
    monkeypatch.setattr(LocalHost, "places", lambda _: {"none": Place("none", folder / "none")})
    monkeypatch.setattr(os, "umask", lambda _: None)
    with lifecycle.locked(folder):
        lifecycle.announce(folder, "scout")
        return CliRunner().invoke(cli, ["backup", "--dir", str(folder), str(target)])


def test_a_backup_names_an_unreadable_file_and_fails(tmp_path, monkeypatch):
    folder = tmp_path / "up"
    (folder / "work").mkdir(parents=True)
    (folder / "env").touch()
    for name in ("locked", "other"):
        (folder / "work" / name).write_text(name)
    opener = os.open  # root would read a file of mode 0

    def open_unless_locked(path, *arguments, **options):
        if path == "locked":
            raise PermissionError(errno.EACCES, "Permission denied")
        return opener(path, *arguments, **options)

    monkeypatch.setattr(os, "open", open_unless_locked)
    target = tmp_path / "backup"
    done = run_backup(folder, target, monkeypatch)
    assert done.exit_code == 1
    assert "work/locked: Permission denied" in done.output
    assert "lacks 1 unreadable path" in done.output
    assert [missing.path for missing in verify_backup(target, print).missing] == ["work/locked"]


def test_a_backup_leaves_out_only_the_package_caches_of_homes(house, monkeypatch):
    person = "homes/scout.people/person-1"
    caches = {
        "homes/scout/.npm/_cacache/index",
        "homes/scout.people/earlier/go/pkg/mod/module",
        f"{person}/home/.cache/uv/wheel",
        f"{person}/check/anything",
        "clones/ci-abcde/.env",
    }
    kept = {
        "homes/scout/.cargo/credentials.toml",
        "homes/scout/go/src/main.go",
        "homes/scout/shop/.cache/uv/fixture",
        f"{person}/home/.cache/huggingface/token",
        f"{person}/home/.claude/projects/session.jsonl",
        f"{person}/work/go/pkg/mod/main.go",
    }
    house.put({f"up/{name}": b"" for name in (*caches, *kept, "env")})
    folder = house.base / "up"
    (folder / "homes/scout/.cargo/registry").symlink_to("../go/src")
    done = run_backup(folder, house.target, monkeypatch)
    assert done.exit_code == 0
    assert "left out: package caches" in done.output
    assert "(.cache/uv, .npm/_cacache, go/pkg/mod)" in done.output
    with tarfile.open(house.target / "deployment" / FILES) as tar:
        assert set(tar.getnames()) & (kept | caches) == kept
