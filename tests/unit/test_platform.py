"""On another system, every program says that Corral needs Linux."""

import os
import subprocess
import sys
import tomllib

import pytest

from tests.lint.repository import ROOT

PROGRAMS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]


def check_refusal(argv, **variables):
    done = subprocess.run(argv, env=os.environ | variables, capture_output=True, check=False)
    assert done.stderr.startswith(b"Corral needs Linux")
    assert done.returncode == 69


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_refuses_before_it_imports_what_windows_lacks(name):
    windows = "import sys; sys.platform = 'win32'; sys.modules.update(fcntl=None, pwd=None)"
    module = PROGRAMS[name].partition(":")[0]
    argv = [sys.executable, "-Sc", f"{windows}; import {module}"]
    check_refusal(argv, PYTHONPATH=str(ROOT / "python"))


def test_the_checkouts_script_refuses_on_macos(tmp_path):
    (tmp_path / "uname").write_text("#!/bin/sh\necho Darwin\n")
    (tmp_path / "uname").chmod(0o755)
    check_refusal([ROOT / "corral", "--version"], PATH=f"{tmp_path}:{os.environ['PATH']}")
