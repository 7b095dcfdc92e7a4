"""ruff, mypy, shellcheck and Nix's parser accept the repository."""

import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.lint import repository

pytestmark = pytest.mark.suite("ci")

RUFF = (sys.executable, "-m", "ruff")
MYPY = (sys.executable, "-m", "mypy")
SHELLCHECK = str(Path(sysconfig.get_path("scripts")) / "shellcheck")

# mypy has no cache the first time, and two cores.
MYPY_TIMEOUT_S = 400


def run(argv: Sequence[str]) -> subprocess.CompletedProcess[str]:
    """Run in the root; standard error is part of the output, so that a failure shows it all."""
    return subprocess.run(
        argv,
        cwd=repository.ROOT,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )


def assert_clean(done: subprocess.CompletedProcess[str]) -> None:
    assert done.returncode == 0, done.stdout


@pytest.mark.suite("quick")
def test_ruff_finds_nothing() -> None:
    assert_clean(run([*RUFF, "check", "--no-fix", "--output-format=concise", "."]))


def test_ruff_format_would_change_nothing() -> None:
    assert_clean(run([*RUFF, "format", "--check", "."]))


@pytest.mark.timeout(MYPY_TIMEOUT_S)
def test_mypy_finds_nothing() -> None:
    assert_clean(run(MYPY))


def test_imports_follow_the_layers_and_have_no_cycles(monkeypatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(repository.ROOT / "python"))
    assert_clean(run([str(Path(SHELLCHECK).with_name("lint-imports")), "--no-cache"]))


def test_shellcheck_finds_nothing() -> None:
    assert_clean(run([SHELLCHECK, *map(str, repository.shell())]))


# No store: parsing needs none, and only root may make one.
NIX_PARSE = ("nix-instantiate", "--store", "dummy://", "--parse")

nix = pytest.mark.skipif(shutil.which("nix-instantiate") is None, reason="no nix-instantiate")


@nix
def test_nix_files_parse() -> None:
    if paths := repository.of_suffix(".nix"):
        assert_clean(run([*NIX_PARSE, *map(str, paths)]))
