"""The script behind `nix run .#demo` works with only its declared inputs on PATH."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from corral.local.servers import postgres, synapse
from tests.nix import hosts, nix
from tests.nix.render import places

# Each Python environment is named after its first package.
SCRIPT = f"""(pkgs.callPackage {nix.ROOT}/services/demo.nix rec {{
  corral = {{ pname = "corral"; python = python3; }};
  python3.withPackages = select:
    pkgs.writeText "python-${{(lib.head (select pkgs.python3.pkgs)).pname}}" "";
}}).text"""


def install(package, folder):
    """Fill `folder` with this machine's equivalent of the package's programs."""
    pythons = {
        "python-corral": f"PYTHONPATH={nix.ROOT}/python exec {sys.executable}",
        "python-matrix-synapse-unwrapped": f"exec {synapse.find_python()}",
    }
    folder.mkdir(parents=True)
    if package in pythons:
        (folder / "python3").write_text(f'#!/bin/sh\n{pythons[package]} "$@"\n')
        (folder / "python3").chmod(0o755)
        return
    search = str(postgres.choose_postgres().folder) if package == "postgresql" else None
    for name in (path.removeprefix("bin/") for path in places.links(package)):
        if found := shutil.which(name, path=search):
            (folder / name).symlink_to(found)


@pytest.fixture
def store():
    """A world-readable folder, like the Nix store: under root, PostgreSQL runs as another user."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.mark.timeout(600)
def test_the_demo_app_runs(store, tmp_path):
    store_path = re.compile(r"/nix/store/\w{32}-([a-z-]+[a-z])[-0-9.]*")
    text = hosts.one("[ ]", SCRIPT)
    for package in set(store_path.findall(text)):
        install(package, store / package / "bin")
    script = store_path.sub(rf"{store}/\1", text)

    def run(text, *arguments):
        argv = [shutil.which("bash"), "-c", text, "corral-demo", *arguments]
        env = {"PATH": os.devnull, "HOME": str(tmp_path)}
        return subprocess.check_output(argv, cwd=tmp_path, env=env, text=True)

    # The demo would also find these two servers in places that NixOS lacks.
    declared = run(script.partition("exec ")[0] + "type -p postgres; echo $CORRAL_SYNAPSE_PYTHON")
    assert [line.startswith(str(store)) for line in declared.splitlines()] == [True, True]
    assert "PASS: the guarantees hold" in run(script, "--seed=1")
