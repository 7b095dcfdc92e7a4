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
    prefix = TOOLS / f"{name}-{version}"
    with locked(TOOLS / f"{name}.lock"):
        if not (prefix / "bin" / name).exists():
            assert shutil.which("micromamba"), f"install {name}, or micromamba to install it"
            create = ["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge"]
            subprocess.run([*create, f"{name}={version}"], check=True)
    return prefix / "bin" / name
