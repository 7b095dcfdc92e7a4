"""A project without access is named and runs nothing. Only a group's project widens the umask."""

import contextlib
import os
import tempfile
from pathlib import Path
from unittest import mock

import pytest

from corral.core.errors import ConfigError
from corral.local.stack import projects
from corral.runner.prerequisites import find_project_problem
from corral.runner.projects.rights import share_new_files


@pytest.fixture
def top():
    """Has a repository and its linked worktree. Unlike `tmp_path`, every user can reach it."""
    before = os.umask(0o022)
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        top = Path(name)
        top.chmod(0o755)
        for folder in ("shop/.git/objects/ab", "shop/.git/worktrees/linked", "linked"):
            (top / folder).mkdir(parents=True)
        (top / "shop/.git/HEAD").touch()
        (top / "shop/.git/worktrees/linked/commondir").write_text("../..\n")
        (top / "linked/.git").write_text("gitdir: ../shop/.git/worktrees/linked\n")
        os.umask(0o077)
        yield top
    os.umask(before)


@contextlib.contextmanager
def without_root():
    """`os.access` answers for the real user."""
    before = os.getuid()
    os.setresuid(before or 65534, -1, -1)
    try:
        yield
    finally:
        os.setresuid(before, -1, -1)


@pytest.mark.parametrize(
    ("path", "checkout", "changed", "mode", "problem"),
    [
        ("shop", "shared", "shop", 0o555, "shop cannot be written"),
        ("shop", "shared", "shop", 0o333, "shop cannot be listed"),
        ("shop", "shared", "shop", 0, "shop cannot be read"),
        ("shop", "clone", "shop/.git", 0, "shop/.git cannot be read"),
        ("shop/.git", "clone", "shop/.git/HEAD", 0, "HEAD cannot be read"),
        ("linked", "clone", "shop/.git/objects/ab", 0, "objects/ab cannot be read"),
    ],
)
def test_the_path_without_access_is_named_in_a_warning(top, path, checkout, changed, mode, problem):
    project = {"path": str(top / path), "checkout": checkout}
    (top / "shop").chmod(0o777 if checkout == "shared" else 0o555)
    with without_root():
        assert find_project_problem(project) is None
        (top / changed).chmod(mode)
        printed = "\n".join(finding.text for finding in projects.check({"shop": project}, None))
    assert problem in printed
    assert "owner, group, mode" in printed


def test_a_project_that_cannot_be_reached_is_refused(top):
    (top / "shop/.git").rename(top / "moved")  # root would see it
    top.chmod(0)
    with without_root(), pytest.raises(ConfigError, match="shop cannot be read"):
        list(projects.check({"shop": {"path": str(top / "shop")}}, None))


def test_an_empty_mount_point_is_not_blamed_on_its_mode(top, monkeypatch):
    (top / "disk").mkdir()
    (top / "disk").chmod(0o555)
    (top / "fstab").write_text(f"/dev/sdz {top}/disk ext4\n")
    monkeypatch.setattr("corral.core.system.mounts.FSTAB", top / "fstab")
    with without_root():
        assert "not mounted" in find_project_problem({"path": f"{top}/disk", "checkout": "shared"})


@pytest.mark.parametrize(
    ("checkout", "mode", "umask"),
    [
        ("shared", 0o2770, 0o007),
        ("shared", 0o2777, 0o002),
        ("shared", 0o2755, 0o077),
        ("shared", 0o775, 0o077),
        ("clone", 0o2775, 0o077),  # its .git is not the group's
    ],
)
def test_the_umask_follows_the_project(top, checkout, mode, umask):
    (top / "shop").chmod(mode)
    with share_new_files({"path": str(top / "shop"), "checkout": checkout}):
        assert os.umask(0) == umask
    assert os.umask(0o077) == 0o077


async def test_a_warm_agent_shares_its_files_and_stops_without_access(runner, top):
    (top / "shop").chmod(0o2775)
    shop = {"path": str(top / "shop"), "checkout": "shared"}
    await runner.start(projects={"shop": shop}, default_project="shop")
    assert await runner.say("sh touch new; stat -c %a new") == "664"
    assert not any(path.stat().st_mode & 0o077 for path in runner.channels.rglob("*"))
    (top / "shop").chmod(0)
    with without_root():
        result = await runner.run("hello")
        assert "project shop" in runner.list_missing()
    assert result.outcome == "start_failed"
    assert "shop cannot be read" in result.detail


async def test_an_agent_works_in_a_read_only_project(runner, top):
    (top / "shop").chmod(0o555)
    shop = {"path": str(top / "shop"), "checkout": "shared"}
    await runner.start(projects={"shop": shop}, default_project="shop")
    access = os.access
    with mock.patch("os.access", lambda path, mode: access(path, mode) and not mode & os.W_OK):
        assert await runner.say("sh ls -A") == ".git"
        assert "project shop" not in runner.list_missing()
