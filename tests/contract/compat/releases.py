"""The files of earlier releases, from the repository's history."""

import subprocess

import pytest

from tests import suites
from tests.lint.repository import ROOT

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
}
NEWEST = list(RELEASES)[-1]


def list_since(first):
    names = list(RELEASES)
    return names[names.index(first) :]


def mark_newest(first):
    """Return the releases since `first` as a test's parameters. CI runs only the newest."""
    return suites.mark_cases(list_since(first), NEWEST, pytest.mark.suite("ci"))


def extract_release(name, folder, *paths):
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", ROOT, "archive", RELEASES[name]]
    archive = subprocess.check_output([*git, *paths])
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
