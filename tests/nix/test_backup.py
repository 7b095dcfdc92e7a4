"""The backup timer's retention. The `routine` scenario runs it with the real `corral`."""

import os
import subprocess

import pytest

from tests.nix import nix

OLD = ["2020-01-01T00-00-00.000Z", "2021-01-01T00-00-00.000Z", "2999-01-01T00-00-00.000Z"]
UNREADABLE = '[ "$1" = restore ] || { mkdir "$2"; exit 1; }'


def back_up(tmp_path, keep, trouble=""):
    directory, program = tmp_path / "backups", tmp_path / "corral"
    if not directory.exists():
        for name in [*OLD, "mine", ".partial"]:
            (directory / name).mkdir(parents=True)
    program.write_text(f'#!/bin/sh\n{trouble}\n[ "$1" = restore ] || mkdir "$2"\n')
    program.chmod(0o755)
    env = {"PATH": f"{tmp_path}:{os.defpath}", "DIRECTORY": directory, "KEEP": str(keep)}
    done = subprocess.run(["bash", nix.ROOT / "modules/backup/backup.sh"], env=env, check=False)
    return done.returncode, {path.name for path in directory.glob("[!.]*")}


@pytest.mark.parametrize(("keep", "kept"), [(1, []), (3, OLD[1:]), (4, OLD), (5, OLD)])
def test_the_new_backup_and_the_newest_old_ones_stay(tmp_path, keep, kept):
    status, names = back_up(tmp_path, keep)
    assert status == 0
    assert sorted(names & {*OLD, "mine"}) == [*kept, "mine"]
    assert len(names) == len(kept) + 2


@pytest.mark.parametrize("trouble", ["exit 69", '[ "$1" = backup ] || exit 74', "kill -9 $PPID"])
def test_a_failed_or_killed_backup_deletes_nothing(tmp_path, trouble):
    status, names = back_up(tmp_path, 1, trouble)
    assert status != 0
    assert names == {*OLD, "mine"}


def test_an_unreadable_file_is_reported_and_does_not_cost_the_backup(tmp_path):
    status, names = back_up(tmp_path, 4, UNREADABLE)
    assert status == 1
    assert names > {*OLD, "mine"}


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("keep", "incomplete"), [(1, [1, 1, 1]), (2, [1, 1, 1]), (4, [1, 2, 3, 3])]
)
def test_complete_backups_stay_until_there_is_another(tmp_path, keep, incomplete):
    """From two on, one of them has a later date, as after the clock was set back."""
    _, complete = back_up(tmp_path, keep)
    for count in incomplete:
        _, names = back_up(tmp_path, keep, UNREADABLE)
        assert names > complete
        assert len(names - complete) == count
    assert back_up(tmp_path, 1)[1] & names == {"mine"}
    assert not list(tmp_path.glob("backups/.*"))


@pytest.mark.suite("quick")
def test_an_earlier_releases_backups_outlive_incomplete_ones(tmp_path):
    _, names = back_up(tmp_path, 1, UNREADABLE)
    assert names > {*OLD, "mine"}
    assert len(names) == len(OLD) + 2
