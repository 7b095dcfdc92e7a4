"""Install pinned npm packages into a scratch prefix beside the Python environment."""

import hashlib
import os
import shutil
import subprocess
from pathlib import Path

from tests.lint.repository import ROOT
from tests.vm.cache import locked

INSTALL_TIMEOUT_S = 900
# Indirect dependencies resolve as they did on this day, whatever is published later.
PUBLISHED_BEFORE = "2027-01-09"


def prefix(name: str, *packages: str) -> Path:
    """Return a folder whose `node_modules` holds `packages`, each given as `name@version`."""
    environment = os.environ.get("CORRAL_VENV") or str(ROOT / ".venv")
    digest = hashlib.sha256(" ".join(sorted(packages)).encode()).hexdigest()[:8]
    folder = Path(f"{environment}-npm").resolve() / f"{name}-{digest}"
    with locked(folder.with_suffix(".lock")):
        if not (folder / "installed").exists():
            assert shutil.which("npm"), "npm is missing: install Node.js 26"
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            options = ["--no-audit", "--no-fund", "--before", PUBLISHED_BEFORE, "--prefix", folder]
            subprocess.run(
                ["npm", "install", *options, *packages], timeout=INSTALL_TIMEOUT_S, check=True
            )
            (folder / "installed").touch()
    return folder
