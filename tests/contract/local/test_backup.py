"""`corral backup --dir` and `corral restore --dir`."""

import asyncio
import json
import os
import shutil
import tarfile
from pathlib import Path

import pytest

from corral import programs
from corral.backup import archive
from corral.backup.manifest import Manifest, Missing
from corral.core.errors import StorageError
from corral.overview import backup_commands, operator_actions
from tests.contract.local.kit import Shell, visible_replies
from tests.harness.bridge.homeserver import ready_to_start

NOBODY = 65534
COUNTER = """["sh", "-c", 'cat >>"$CORRAL_CHANNEL_DIR/seen"; cat "$CORRAL_CHANNEL_DIR/seen"']"""
CONFIG = f"""\
[bridge]
[agents.counter]
command = {COUNTER}
env_files = ["keys"]
[agents.mirror]
command = ["rev"]
"""


async def read_replies(shell):
    async with shell.room() as room:
        return await visible_replies(*room)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_a_running_deployment_is_restored_into_another_folder(reachable, database):
    ready_to_start()
    shell, backup = Shell(reachable), str(reachable / "backup")
    (reachable / "keys").write_text("KEY=1\n")
    (reachable / "my.toml").write_text(f'synapse_database = "{database}"\n{CONFIG}')
    old, new = shell.deployment("--bridge"), reachable / ".corral/né w"
    with shell.up("--config", "my.toml"):
        assert shell.say("a") == "a"
        edited = json.loads((old / "bridge.json").read_text()) | {"welcome": False}
        (old / "bridge.json").write_text(json.dumps(edited))
        outside = shell.run("backup", "--dir", str(old), backup).stderr
        assert f"not in the backup: {reachable}/keys" in outside
        assert "~/.claude" in outside
        assert shell.say("lost") == "alost"
        assert "is running" in shell.run("restore", "--dir", str(old), backup, status=64).stderr
    assert "is not empty" in shell.run("restore", "--dir", str(old), backup, status=74).stderr
    shutil.rmtree(old)
    (reachable / "my.toml").unlink()
    assert "comma" in shell.run("restore", "--dir", "a,b", backup, status=78).stderr
    shell.run("restore", "--dir", str(new), backup)
    with shell.up("--dir", str(new)):
        assert "NOT applied" not in shell.printed
        assert shell.say("--dir", str(new), "b") == "ab"
        assert shell.say("--dir", str(new), "--agent", "mirror", "live") == "evil"
        assert shell.run("doctor", "--dir", str(new)).stdout.endswith(" 0 failed\n")
        replies = asyncio.run(read_replies(shell))
    assert replies == {"@counter a": ["a"], "@counter b": ["ab"], "@mirror live": ["evil"]}
    assert json.loads((new / "bridge.json").read_text())["welcome"] is False
    assert not old.exists()


def test_replace_keeps_the_previous_state_and_an_interrupted_restore_does_not_start(reachable):
    shell, backup = Shell(reachable), str(reachable / "backup")
    base = shell.deployment()
    with shell.up("--", "rev"):
        assert shell.say("stressed") == "desserts"
        assert "inside the deployment" in shell.run("backup", str(base / "b"), status=64).stderr
        shell.run("backup", backup)
    assert "cp -a" in shell.run("backup", f"{backup}2", status=69).stderr
    (base / "restore-incomplete").touch()
    assert "was interrupted" in shell.run("up", status=78).stderr
    shell.run("restore", "--dir", str(base), "--replace", backup)
    assert list(base.glob("replaced-*/state/scout/ledger.db"))
    with shell.up():
        assert shell.say("live") == "evil"
        assert len(json.loads(shell.run("messages", "--json").stdout)["messages"]) == 2


@pytest.mark.suite("ci")
def test_an_unreadable_file_is_named_and_the_rest_is_restored(reachable):
    shell = Shell(reachable)
    if os.geteuid() == 0:  # root reads everything
        os.chown(reachable, NOBODY, NOBODY)
        user = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
        shell.program = (*user, *shell.program)
        shell.env["HOME"] = str(reachable)
    base = shell.deployment()
    with shell.up("--", "sh"):
        shell.run("backup", "whole")
        shell.say("cd $CORRAL_CHANNEL_DIR; touch locked; chmod 0 locked; echo kept | tee other")
        assert "/locked: Permission denied" in shell.run("backup", "part", status=1).stderr
        (base / "state/scout/ledger.db").chmod(0)
        assert "ledger.db" in shell.run("backup", "none", status=74).stderr
    assert not (reachable / "none/manifest.json").exists()
    assert json.loads((reachable / "whole/manifest.json").read_text())["missing"] == []
    (missing,) = json.loads((reachable / "part/manifest.json").read_text())["missing"]
    assert (base / missing["path"]).name == "locked"
    assert "lacks 1 unreadable path" in shell.run("restore", "--check", "part").stdout
    assert missing["path"] in shell.run("restore", "--dir", "new", "part").stderr
    with shell.up("--dir", "new"):
        assert shell.say("--dir", "new", "cat $CORRAL_CHANNEL_DIR/*") == "kept"


@pytest.mark.suite("quick")
def test_the_operator_is_told_of_a_backup_that_lacks_a_file(tmp_path, monkeypatch):
    reported = []
    monkeypatch.setattr(programs, "build_variables", lambda *_: {})
    monkeypatch.setattr(
        operator_actions, "report_faults", lambda _name, lines, _: reported.extend(lines)
    )
    manifest = Manifest.model_construct(missing=[Missing(path="a", reason="Permission denied")])
    backup_commands._report_outcome(tmp_path, lambda: manifest)
    assert [line.text for line in reported] == ["the latest backup lacks 1 unreadable path"]


@pytest.mark.suite("quick")
def test_an_archive_names_what_it_cannot_read_but_fails_if_it_cannot_be_written(reachable):
    source = reachable / "source"
    for name in ("blind/file", "locked\x1b\udcff", "shut/file", "within/reach"):
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_bytes(bytes(20_000))
    modes = {"blind": 0o444, "locked\x1b\udcff": 0, "shut": 0}
    for path in (source, *source.rglob("*")):
        path.chmod(0o755)
    for name, mode in modes.items():
        (source / name).chmod(mode)
    user = os.geteuid()
    with (reachable / "files.tar").open("wb") as output:
        os.seteuid(user or NOBODY)
        try:
            missing = archive.pack(source, output, lambda _: False, {})
        finally:
            os.seteuid(user)
            for name in modes:
                (source / name).chmod(0o700)
    names = ("blind/file", r"locked\x1b\udcff", "shut")
    assert missing == [Missing(path=name, reason="Permission denied") for name in names]
    with tarfile.open(reachable / "files.tar") as packed:
        assert packed.getnames() == ["blind", "shut", "within", "within/reach"]
    with Path("/dev/full").open("wb", buffering=0) as full, pytest.raises(OSError, match="space"):
        archive.pack(source, full, lambda _: False, {})


@pytest.mark.suite("quick")
def test_an_archive_keeps_links_and_modes_and_stays_inside_its_folder(tmp_path):
    source, target, file = tmp_path / "source", tmp_path / "target", tmp_path / "files.tar"
    for folder in (source / "empty", target):
        folder.mkdir(parents=True)
    (source / "link").symlink_to(tmp_path)
    (source / "run").touch(0o700)
    with file.open("wb") as output:
        archive.pack(source, output, lambda _: False, {})
    archive.unpack(file, target)
    assert (target / "link").readlink() == tmp_path
    assert (target / "run").stat().st_mode & 0o777 == 0o700
    assert (target / "empty").is_dir()
    with tarfile.open(file, "w") as foreign:
        foreign.addfile(tarfile.TarInfo("../escaped"))
    with pytest.raises(StorageError, match="outside the deployment"):
        archive.unpack(file, target)
