"""The files of earlier releases, from the repository's history."""

import compileall
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests import suites
from tests.harness.conda import TOOLS
from tests.lint.repository import ROOT
from tests.vm.cache import locked

RELEASES = {
    "0.1": "49778de",
    "0.2": "a765e4e",
    "0.3": "60dfb56",
    "0.4": "507d7227",
    "0.5": "0d4c482d",
    "0.6": "674b2eda",
    "0.7": "562a927a",
    "0.8": "27b377fe",
    "0.9": "61e9e58e",
    "0.10": "6eb0c8bd",
    "0.11": "39e507bb",
}
NEWEST = list(RELEASES)[-1]  # the only one that a rollback or a running peer may have
MIGRATIONS = {"bridge": 52, "cowboy": 3, "gateway": 13, "tamq": 2}  # how many that one has
# The releases call these two, which some builds of Python lack. The numbers are Linux's.
PIDFD_CALLS = """
import os as _os, signal as _signal
def _call(*arguments):
    import ctypes
    result = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), _os.strerror(ctypes.get_errno()))
    return result
vars(_os).setdefault("pidfd_open", lambda pid, flags=0: _call(434, pid, flags))
vars(_signal).setdefault("pidfd_send_signal", lambda pidfd, number: _call(424, pidfd, number, 0, 0))
"""


def list_since(first):
    names = list(RELEASES)
    return names[names.index(first) :]


def sample_since(first, *marks):
    """Return the releases since `first` as a journey's parameters, with the marks on the newest.

    Every run starts from the newest, and from one other that the seed chooses.
    """
    *earlier, newest = list_since(first)
    return [*suites.mark_variants(earlier, "release"), pytest.param(newest, marks=marks)]


def sample_restores(first, in_ci, always):
    """Return each release since `first`, in place and from a backup.

    Every run has those in `always` in place. The seed picks one of the others, and a backup.
    """
    names = list_since(first)
    in_place = [(name, False) for name in always]
    others = [(name, False) for name in names if name not in always]
    restored = [(name, True) for name in names]
    in_place = suites.mark_cases(in_place, (in_ci, False), pytest.mark.suite("ci"))
    return [*in_place, *suites.mark_variants([*others, *restored], "release")]


def read_version(import_root):
    text = Path(import_root, "corral/__init__.py").read_text()
    return re.search(r'__version__ = "(.*)"', text)[1]


def extract_release(name, folder, *paths):
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", ROOT, "archive", RELEASES[name]]
    archive = subprocess.check_output([*git, *paths])
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)


def install_release(name, folder):
    """Copy `python/corral` from a compiled copy, which spares each journey several seconds."""
    compiled = TOOLS / f"corral-{RELEASES[name]}"
    with locked(compiled.with_suffix(".lock")):
        if not compiled.exists():
            unfinished = compiled.with_suffix(".new")
            unfinished.mkdir(exist_ok=True)
            extract_release(name, unfinished, "python/corral")
            compileall.compile_dir(unfinished, quiet=1)
            unfinished.rename(compiled)
    shutil.copytree(compiled / "python", folder / "python", dirs_exist_ok=True)
    with (folder / "python/corral/__init__.py").open("a") as package:
        package.write(PIDFD_CALLS)
