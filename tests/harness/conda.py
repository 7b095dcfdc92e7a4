"""Install pinned conda-forge programs into prefixes beside the Python environment."""

import os
import shutil
import subprocess
from pathlib import Path

from tests.lint.repository import ROOT
from tests.vm.cache import locked

VENV = os.environ.get("CORRAL_VENV") or str(ROOT / ".venv")
TOOLS = Path(f"{VENV}-tools").resolve()


def program(name, version):
    """Return the path of the program from the package of that name. One on PATH is preferred."""
    if found := shutil.which(name):
        return Path(found)
    return install(name, version, name)


def add_git_lfs(monkeypatch):
    """Put git-lfs on the test's PATH."""
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{program('git-lfs', '3.7.1').parent}")


def install(package, version, name):
    """Return the path of the program `name` in exactly this version of the package."""
    prefix = TOOLS / f"{package}-{version}"
    with locked(TOOLS / f"{package}.lock"):
        if not (prefix / "bin" / name).exists():
            assert shutil.which("micromamba"), f"install {name}, or micromamba to install it"
            create = ["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge"]
            subprocess.run([*create, f"{package}={version}"], check=True)
    return prefix / "bin" / name
