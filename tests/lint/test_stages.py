"""The stage runner selects the right tests and never reports a false pass."""

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests import progress, seeds, stages, suites
from tests.lint.repository import ROOT

pytestmark = pytest.mark.suite("ci")

UNIT = ["unit", "unit (floor)"]
CONTRACT = ["contract", "contract (floor)"]


@pytest.mark.parametrize(
    ("arguments", "names", "suite"),
    [
        ([], ["quick"], "quick"),
        (["--ci"], ["ci"], "ci"),
        (["--quick", "crash", "unit"], ["crash", "unit"], "quick"),
        (["--full"], ["lint", *CONTRACT, "agents", "crash", "vm", *UNIT, "nix"], "full"),
        (["contract", "lint"], ["lint", *CONTRACT], "full"),
        (["unit (floor)"], ["unit (floor)"], "full"),
        (["unit", "-k", "a"], ["unit"], "full"),
        (["tests/contract/tamq/test_x.py::test_y", "--", "-x"], ["contract"], "full"),
    ],
)
def test_arguments_select_stages(arguments, names, suite):
    selection = stages.parse(arguments)
    assert ([stage.name for stage in selection.stages], selection.suite) == (names, suite)


@pytest.mark.parametrize("target", ["moon", "tests", "tests/nowhere/test_x.py"])
def test_an_unknown_stage_is_refused_with_the_list(target, capsys):
    assert stages.main([target]) == os.EX_USAGE
    assert "the stages are: lint, contract, agents, crash, vm, unit, nix" in capsys.readouterr().err


def test_every_path_of_a_stage_exists():
    paths = [path for stage in (*stages.STAGES, *stages.SUITES.values()) for path in stage.paths]
    assert [path for path in paths if not (ROOT / path).exists()] == []


SAMPLES = {
    "unit/test_a.py": """
def test_unit(): pass
@pytest.mark.suite("ci")
def test_slow_unit(): pass
""",
    "contract/test_b.py": """
@pytest.fixture(params=suites.mark_servers("server", "ab"))
def server(): pass
@pytest.mark.suite("quick")
def test_rule(server): pass
def test_long(server): pass
@pytest.mark.suite("ci")
@pytest.mark.parametrize("point", suites.mark_cases("xy", "y", pytest.mark.suite("quick")))
def test_kill(point): pass
@pytest.mark.suite("exhaustive")
def test_hour(): pass
@pytest.mark.parametrize("victim", ["owner", *suites.mark_variants("123456", every=3)])
def test_victim(victim): pass
""",
    "vm/test_c.py": "raise ImportError('a file without a marker was imported')",
}
QUICK_SAMPLES = {"unit", "rule[a]", "kill[y]"}
CI_SAMPLES = {"slow_unit", "rule[b]", "kill[x]"}


def run_pytest(folder, arguments, samples, **env):
    """Run the samples with the project's own setup."""
    for name, text in samples.items():
        file = folder / "tests" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"import pytest\nfrom tests import suites\n{text}")
    for name in ("__init__.py", "conftest.py", "seeds.py", "suites.py", "../pyproject.toml"):
        shutil.copy(ROOT / "tests" / name, folder / "tests" / name)
    argv = [sys.executable, "-m", "pytest", "-q", *arguments]
    return subprocess.run(argv, cwd=folder, env=env, capture_output=True, text=True)


def collect(folder, arguments, samples=SAMPLES, **env):
    """Return the names of the selected tests, or the error."""
    done = run_pytest(folder, ["--collect-only", *arguments], samples, **env)
    if done.returncode:
        return done.stdout + done.stderr
    return set(re.findall(r"::test_(.*)", done.stdout))


@pytest.mark.parametrize(
    ("suite", "arguments", "selected"),
    [
        (None, [], QUICK_SAMPLES),
        (None, ["tests/"], QUICK_SAMPLES),
        (None, ["tests/unit"], {"unit", "slow_unit"}),
        ("ci", [], CI_SAMPLES),
    ],
)
def test_pytest_selects_by_folder_and_marker(tmp_path, suite, arguments, selected):
    env = {suites.VARIABLE: suite} if suite else {}
    assert collect(tmp_path, arguments, **env) == selected


def test_the_seed_chooses_only_among_variants(tmp_path):
    arguments = ["tests/unit", "tests/contract", suites.SAMPLE_OPTION]
    first, again, other = (collect(tmp_path, arguments, CORRAL_SEED=seed) for seed in "112")
    assert first == again != other
    chosen = first - QUICK_SAMPLES - CI_SAMPLES - {"victim[owner]"}
    assert len(first) - len(chosen) == 7
    assert sorted(name.partition("[")[0] for name in chosen) == ["long", "victim", "victim"]
    assert len(collect(tmp_path, arguments[:-1])) == 16


def test_a_marker_that_its_suite_would_miss_is_refused(tmp_path):
    samples = {
        "markers.py": 'quick = pytest.mark.suite("quick")',
        "contract/test_d.py": "from tests.markers import quick\n@quick\ndef test_rule(): pass",
    }
    assert 'must itself have `suite("quick")`' in collect(tmp_path, ["tests/contract"], samples)


KILLED = """
import os
def test_pass(): pass
def test_fail(): assert False
def test_kill(): os.kill(os.getpid(), 9)
"""


def test_a_killed_run_has_named_its_failures(tmp_path):
    done = run_pytest(tmp_path, [], {"unit/test_e.py": KILLED}, PYTHONPATH=str(ROOT / "python"))
    assert done.returncode == -signal.SIGKILL
    assert re.findall(r"tests/\S+", done.stdout) == ["tests/unit/test_e.py::test_fail"]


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
def test_long():
    os.kill(int(os.environ['RUNNER']), 15)
    os.read(os.pipe()[0], 1)
"""


def run_stage(tmp_path, tests, timeout_s, *options, parts=()):
    folder = tmp_path / "tests" / "lint"
    folder.mkdir(parents=True, exist_ok=True)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p no:valkey\n")
    (folder / "test_sample.py").write_text(f"import os, subprocess, pytest\n{tests}\n")
    program = (
        "import os, sys; from tests import stages as s; os.environ['RUNNER'] = str(os.getpid());"
        f"s.STAGES = (s.Stage('lint', {timeout_s}, parts={parts}),);"
        "sys.exit(s.main(sys.argv[1:]))"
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
@pytest.mark.suite("full")
def test_a_bad_stage_fails(tmp_path, tests, timeout_s, printed):
    done = run_stage(tmp_path, tests, timeout_s)
    assert re.search(printed, done.stdout), done.stdout + done.stderr
    assert done.returncode == 1


@pytest.mark.suite("full")
def test_an_interrupted_stage_shows_its_failures(tmp_path):
    done = run_stage(tmp_path, INTERRUPTED, 200, "--one-by-one")
    assert re.search(r"E +assert 6 == 7", done.stdout), done.stdout + done.stderr
    assert done.stdout.endswith("\n0 passed, 2 failed, 0 skipped\n")  # the interrupt is one


@pytest.mark.parametrize("fault", ["assert False", "os.kill(os.getpid(), 9)"])
def test_a_fault_in_one_part_counts_once(tmp_path, fault):
    part = tmp_path / "tests" / "lint" / "part"
    part.mkdir(parents=True)
    (part / "test_part.py").write_text(f"import os\ndef test_fault(): {fault}\n")
    done = run_stage(tmp_path, "def test_pass(): pass", 200, parts=("lint/part",))
    assert done.stdout.endswith("\n1 passed, 1 failed, 0 skipped\n"), done.stdout + done.stderr
    assert done.returncode == 1


def test_durations_are_kept_and_the_slowest_are_printed(tmp_path):
    tests = "class TestA:\n    def test_b(self): pass\n"
    tests += "@pytest.mark.parametrize('n', range(11))\ndef test_c(n): pass"
    done = run_stage(tmp_path, tests, 200, "--one-by-one")
    lines = (tmp_path / "reports/tests/full-lint.tsv").read_text().splitlines()
    seconds, ids = zip(*(line.split("\t") for line in lines), strict=True)
    names = {"TestA::test_b", *(f"test_c[{n}]" for n in range(11))}
    assert set(ids) == {f"tests/lint/test_sample.py::{name}" for name in names}
    assert list(seconds) == sorted(seconds, key=float, reverse=True)
    assert re.findall(r"\d s  (tests/.*)", done.stdout) == list(ids[:10])


class Checkout:
    """A repository whose stages only record that they ran. Those in `failing` fail."""

    def __init__(self, capsys):
        self.capsys = capsys
        self.failing = {"unit"}
        self.during_stage = lambda: None
        self.skipped = 0
        Path(".gitignore").write_text("/reports/\n")
        subprocess.run(["git", "init", "-q"], check=True)
        self.commit()

    def commit(self):
        subprocess.run(["git", "add", "."], check=True)
        author = ["-c", "user.name=test", "-c", "user.email=test@corral.test"]
        subprocess.run(["git", *author, "commit", "-q", "--allow-empty", "-m", "x"], check=True)

    def run_stage(self, stage, _selection, seed):
        self.ran.append(stage.name)
        self.seed = seed
        self.during_stage()
        result = stages.Result(stage, passed=2, skipped=self.skipped)
        if stage.name in self.failing:
            result.fail("planted")
        return result

    def test(self, *arguments):
        """Return the names of the stages that ran."""
        self.ran = []
        self.status = stages.main(list(arguments))
        self.printed = self.capsys.readouterr().out
        return self.ran


ALL = ["lint", "unit", "nix"]


@pytest.fixture
def checkout(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    for name in (seeds.VARIABLE, "CI", "PYTEST_ADDOPTS"):
        monkeypatch.delenv(name, raising=False)
    made = Checkout(capsys)
    monkeypatch.setattr(stages, "STAGES", tuple(stages.Stage(name, 1) for name in ALL))
    monkeypatch.setattr(stages, "run_stage", made.run_stage)
    monkeypatch.setattr(stages.signal, "signal", lambda *_: None)
    return made


def test_a_full_run_resumes_with_its_seed_until_every_stage_has_passed(checkout):
    assert checkout.test("--full") == ALL
    assert "not passed yet: unit\n`./corral test --full` resumes this run" in checkout.printed
    seed = checkout.seed
    assert checkout.test("--full") == ["unit"]
    assert checkout.status == 1

    checkout.failing.clear()
    assert checkout.test("--full") == ["unit"]
    assert (checkout.seed, checkout.status) == (seed, 0)
    assert "== lint\nskipped: it has passed on this commit with this seed" in checkout.printed
    assert re.search(r" time\nlint .* 0 s  passed earlier\n", checkout.printed)
    assert checkout.printed.endswith("\n6 passed, 0 failed, 0 skipped\n")

    assert checkout.test("--full") == ALL
    assert checkout.seed != seed


def test_an_interrupted_run_resumes_and_named_stages_add_up(checkout):
    checkout.failing.clear()
    assert checkout.test("--full", "nix") == ["nix"]

    def interrupt():
        if checkout.ran[-1] == "unit":
            raise KeyboardInterrupt

    checkout.during_stage = interrupt
    with pytest.raises(KeyboardInterrupt):
        checkout.test("--full")
    checkout.during_stage = lambda: None
    assert checkout.test("--full") == ["unit"]


@pytest.mark.parametrize("change", ["commit", "edit", "new file", "seed", "record", "no git"])
def test_a_change_makes_every_stage_run_again(checkout, monkeypatch, change):
    monkeypatch.setenv(seeds.VARIABLE, "7")
    checkout.test("--full")
    assert checkout.test("--full") == ["unit"]
    {
        "commit": checkout.commit,
        "edit": lambda: Path(".gitignore").write_text("/reports/\nmore\n"),
        "new file": Path("new.py").touch,
        "seed": lambda: monkeypatch.setenv(seeds.VARIABLE, "8"),
        "record": lambda: progress.FILE.write_text("{"),
        "no git": lambda: shutil.rmtree(".git"),
    }[change]()
    assert checkout.test("--full") == ALL


def test_a_stage_that_ran_on_a_changed_tree_does_not_count(checkout):
    checkout.during_stage = Path("new.py").touch
    checkout.test("--full")
    Path("new.py").unlink()
    assert checkout.test("--full") == ALL


@pytest.mark.parametrize(
    "arguments", [ALL, ["--exhaustive"], ["--full", "-k", "a"], ["--full", "--", "--lf"]]
)
def test_only_whole_stages_of_a_full_run_count_or_are_skipped(checkout, arguments):
    checkout.test(*arguments)
    assert checkout.test("--full") == ALL
    assert checkout.test(*arguments) == ALL


def test_ci_repeats_a_stage_with_skipped_tests(checkout, monkeypatch):
    checkout.skipped = 1
    checkout.test("--full")
    monkeypatch.setenv("CI", "true")
    assert checkout.test("--full") == ALL


@pytest.mark.parametrize(("cores", "workers"), [(1, 1), (2, 1), (4, 2)])
def test_the_vm_stage_leaves_each_worker_two_cores_for_its_guests(monkeypatch, cores, workers):
    monkeypatch.setattr(suites, "cores", lambda: cores)
    selection = stages.parse(["vm"])
    arguments, *_ = stages.divide_stage(selection.stages[0], selection)
    assert f"-n{workers}" in arguments
