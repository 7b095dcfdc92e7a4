"""The files of earlier releases, from the repository's history."""

import subprocess

from tests.lint.repository import ROOT

RELEASES = {"0.1": "49778de", "0.2": "a765e4e", "0.3": "60dfb56", "0.4": "507d7227"}


def extract_release(name, folder, *paths):
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", ROOT, "archive", RELEASES[name]]
    archive = subprocess.check_output([*git, *paths])
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
