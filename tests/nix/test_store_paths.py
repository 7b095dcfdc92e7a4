"""`corral service install` warns of paths that Nix would delete. The store is a real one."""

import os
import subprocess

import pytest

from corral.local.service import main as service


@pytest.fixture
def package(tmp_path, monkeypatch):
    """A store path with a program, which only a running process keeps."""
    for name in ("NIX_STORE_DIR", "NIX_STATE_DIR", "NIX_LOG_DIR", "NIX_CONF_DIR"):
        monkeypatch.setenv(name, str(tmp_path / name))
    monkeypatch.setenv("NIX_REMOTE", "local")
    monkeypatch.setenv("NIX_CONFIG", "build-users-group =")
    source = tmp_path / "package"
    source.mkdir()
    (source / "program").write_text("#!/bin/sh\n")
    (source / "program").chmod(0o755)
    path = subprocess.check_output(["nix-store", "--add", source], text=True).strip()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, cwd=path):
        yield path


@pytest.mark.parametrize("place", ["interpreter", "PATH", "agent"])
def test_install_warns_until_a_profile_keeps_the_path(
    package, place, tmp_path, monkeypatch, capsys
):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(service, "_systemctl", lambda *_: "")
    monkeypatch.setattr(service, "show_status", lambda: 0)
    monkeypatch.setattr("os.sync", lambda: None)
    command = "cat"
    if place == "interpreter":
        monkeypatch.setattr("sys.executable", f"{package}/program")
    elif place == "PATH":
        monkeypatch.setenv("PATH", package, prepend=os.pathsep)
    else:
        command = f"{package}/program"
    argv = ["install", "--dir", str(tmp_path / "d"), "--", command]

    assert service.main(argv) == 0
    assert f"garbage collection may delete {package}," in capsys.readouterr().err

    subprocess.run(["nix-env", "--profile", tmp_path / "profile", "--set", package], check=True)
    assert service.main(argv) == 0
    assert "garbage collection" not in capsys.readouterr().err
