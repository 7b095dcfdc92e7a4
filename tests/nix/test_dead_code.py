"""deadnix finds no unused Nix code. statix has no registry release; `nix flake check` runs it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.lint import repository

VERSION = "1.3.1"


def deadnix():
    root = Path(f"{sys.prefix}-cargo")
    if found := shutil.which("deadnix", path=f"{root}/bin:{os.environ['PATH']}"):
        return found
    assert shutil.which("cargo"), "install deadnix, or cargo to build it"
    install = ["cargo", "install", "--debug", "--locked", "--root", root, f"deadnix@{VERSION}"]
    subprocess.run(install, check=True)
    return root / "bin" / "deadnix"


@pytest.mark.full
@pytest.mark.timeout(900)
def test_there_is_no_dead_nix_code():
    argv = [deadnix(), "--fail", *repository.of_suffix(".nix")]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
