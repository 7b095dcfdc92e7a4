"""statix and deadnix, with their default rules, find nothing in the Nix files."""

import subprocess

import pytest

from tests.harness import conda
from tests.lint import repository

pytestmark = pytest.mark.timeout(600)
# It names each option in full, as the manual does. statix would nest them.
FLAT_TEMPLATE = "examples/templates/pull-requests/corral.nix"


def findings(argv):
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert (done.returncode != 0) == bool(done.stdout), done.stderr
    return done.stdout


def statix(files):
    program = conda.program("statix", "0.5.8")
    checked = [file for file in files if not str(file).endswith(FLAT_TEMPLATE)]
    return "".join(findings([program, "check", "--format=errfmt", file]) for file in checked)


def deadnix(files):
    return findings([conda.program("deadnix", "1.3.1"), "--fail", *files])


@pytest.mark.parametrize("linter", [statix, deadnix])
def test_the_nix_files_are_clean(linter, tmp_path):
    faulty = tmp_path / "faulty.nix"
    faulty.write_text("{ unused, a }: { a = a; }\n")
    assert "faulty.nix" in linter([faulty])
    assert linter(repository.of_suffix(".nix")) == ""
