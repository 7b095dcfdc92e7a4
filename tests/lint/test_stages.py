"""The stage runner selects the right tests and never reports a false pass."""

import os
import re
import subprocess
import sys

import pytest

from tests import stages, suites
from tests.lint.repository import ROOT

CONTRACT = ["contract", "contract (floor)"]


@pytest.mark.parametrize(
    ("arguments", "names", "quick"),
    [
        ([], ["quick"], True),
        (["--quick", "crash", "unit"], ["unit", "crash"], True),
        (["--full"], ["lint", "unit", "unit (floor)", "nix", "crash", "vm", *CONTRACT], False),
        (["contract", "lint"], ["lint", *CONTRACT], False),
        (["unit (floor)"], ["unit (floor)"], False),
        (["unit", "-k", "a"], ["unit"], False),
        (["tests/contract/tamq/test_x.py::test_y", "--", "-x"], ["contract"], False),
    ],
)
def test_arguments_select_stages(arguments, names, quick):
    selection = stages.parse(arguments)
    assert ([stage.name for stage in selection.stages], selection.quick) == (names, quick)


@pytest.mark.parametrize("target", ["moon", "tests", "tests/nowhere/test_x.py"])
def test_an_unknown_stage_is_refused_with_the_list(target, capsys):
    assert stages.main([target]) == os.EX_USAGE
    assert "the stages are: lint, unit, nix, crash, vm, contract" in capsys.readouterr().err


def test_markers_override_the_lists_of_the_quick_suite():
    unit, contract = "tests/unit/test_x.py::test_y", "tests/contract/test_x.py::test_y"
    assert suites.includes("quick", unit)
    assert not suites.includes("quick", unit, {"full"})
    assert not suites.includes("quick", contract)
    assert suites.includes("quick", contract, {"quick"})
    assert suites.includes("full", contract)


OUTCOMES = """
def test_pass(): pass
def test_fail(): assert False
@pytest.mark.xfail
def test_expected(): assert False
@pytest.fixture
def bad_end():
    yield
    raise RuntimeError
def test_teardown(bad_end): pass
def test_crash(): os._exit(0)
"""
SERVER = "def test_x(): subprocess.Popen(['sleep', '600'], start_new_session=True)"
INTERRUPTED = """
def test_fail(): assert 6 == 7
def test_long(): subprocess.run(f"kill {os.environ['RUNNER']}; sleep 600", shell=True)
"""


def run_stage(tmp_path, tests, timeout_s, *options):
    folder = tmp_path / "tests" / "lint"
    folder.mkdir(parents=True)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p no:valkey\n")
    (folder / "test_sample.py").write_text(f"import os, subprocess, pytest\n{tests}\n")
    program = (
        "import os, sys; from tests import stages as s; os.environ['RUNNER'] = str(os.getpid());"
        f"s.STAGES = (s.Stage('lint', {timeout_s}),); sys.exit(s.main(sys.argv[1:]))"
    )
    env = {"PYTHONPATH": f"{ROOT / 'python'}:{ROOT}", "CI": "true", "TMPDIR": str(tmp_path)}
    return subprocess.run(
        [sys.executable, "-P", "-c", program, "lint", *options],
        cwd=tmp_path, env=os.environ | env, capture_output=True, text=True,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("tests", "timeout_s", "printed"),
    [
        (OUTCOMES, 200, "\n1 passed, 3 failed, 1 skipped"),
        ("def test_x(): pytest.skip('x')", 200, "skipped tests are failures in CI"),
        ("", 200, "no test ran"),
        (SERVER, 200, r"left running: sleep \(pid "),
        ("def test_x(): subprocess.run(['sleep', '600'])", 1, "timed out after 1 s"),
    ],
    ids=["failures", "skip", "empty", "leftover", "timeout"],
)
@pytest.mark.full
def test_a_bad_stage_fails(tmp_path, tests, timeout_s, printed):
    done = run_stage(tmp_path, tests, timeout_s)
    assert re.search(printed, done.stdout), done.stdout + done.stderr
    assert done.returncode == 1


@pytest.mark.full
def test_an_interrupted_stage_shows_its_failures(tmp_path):
    done = run_stage(tmp_path, INTERRUPTED, 200, "--one-by-one")
    assert re.search(r"E +assert 6 == 7", done.stdout), done.stdout + done.stderr
    assert done.stdout.endswith("\n0 passed, 2 failed, 0 skipped\n")  # the interrupt is one
