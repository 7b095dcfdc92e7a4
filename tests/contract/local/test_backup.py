"""`corral backup --dir` and `corral restore --dir`."""

import asyncio
import json
import shutil
import tarfile

import pytest

from corral.backup import archive
from corral.core.errors import StorageError
from tests.contract.local.kit import Shell, visible_replies
from tests.harness.bridge.homeserver import ready_to_start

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
