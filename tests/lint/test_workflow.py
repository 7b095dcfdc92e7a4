"""The GitHub workflow is valid, and runs what the README and the package name."""

import re
import subprocess

import pytest

from tests.harness import conda
from tests.lint.repository import ROOT

WORKFLOW = ROOT / ".github" / "workflows" / "tests.yml"


def test_actionlint_finds_nothing():
    argv = [conda.program("actionlint", "1.7.12"), WORKFLOW]
    done = subprocess.run(argv, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.suite("quick")
def test_it_runs_the_oldest_and_the_newest_python():
    versions = re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text())
    assert f'python: ["{versions[0]}", "{versions[-1]}"]' in WORKFLOW.read_text()


@pytest.mark.suite("quick")
def test_it_builds_the_check_that_the_readme_names():
    (command,) = set(re.findall(r"nix build .*", WORKFLOW.read_text()))
    assert command in (ROOT / "tests/README.md").read_text()
