"""A few fixed nights with the stub agent break none of a task's rules."""

import subprocess

import pytest

from tests.lint.repository import ROOT


@pytest.mark.timeout(600)
def test_fixed_nights_break_no_rule():
    subprocess.run([ROOT / "corral", "chaos", "night", "--seed=4", "--seeds=4"], check=True)
