"""Run `nix flake` offline on a copy of the checkout, with the nixpkgs stub."""

import shutil
import subprocess
from pathlib import Path

from tests.lint import repository
from tests.nix import nix
from tests.nix.nix import MISSING, ROOT, SHIM, NixMissingError

PARTS = (
    *("flake.nix", "flake.lock", "modules", "services", "examples", "python", "tests"),
    *("README.md", "CONTRIBUTING.md", "LICENSE", "CHANGELOG.md", "docs", "monitoring"),
)
TIMEOUT_S = 300


def override(nixpkgs: Path) -> tuple[str, ...]:
    return ("--override-input", "nixpkgs", f"path:{nixpkgs}", "--no-write-lock-file")


WITH_SHIM = override(SHIM)

_OPTIONS = (
    "--extra-experimental-features",
    "nix-command flakes",
    "--option",
    "substitute",
    "false",
)


def copy(target: Path) -> None:
    """What the flake is made of: the tracked files, as Nix takes them from a clone."""
    for source in repository.files():
        name = source.relative_to(ROOT)
        if name.parts[0] in PARTS:
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, target / name)


def run(folder: Path, root: Path, *arguments: str, command: str = "flake") -> str:
    """`nix flake …`, or another command, in `folder`, its store below `root`. Raises NixError."""
    return execute(folder, root, command, *arguments).stdout


def execute(folder: Path, root: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    program = shutil.which("nix")
    if program is None:
        raise NixMissingError(MISSING)
    argv = [program, *_OPTIONS, "--store", str(root), *arguments]
    return nix.execute(argv, root, TIMEOUT_S, cwd=folder)


def check(folder: Path, root: Path, nixpkgs: Path = SHIM) -> None:
    """`nix flake check`, everything evaluated and nothing built. Raises NixError."""
    run(folder, root, "check", "--no-build", "path:.", *override(nixpkgs))
