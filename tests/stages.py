"""The command `./corral test [--full | --quick] [STAGE | TEST]… [-k EXPR] [-- PYTEST_OPTION…]`.

Without arguments it runs the quick suite (tests/suites.py). A named stage or test runs in full.
A stage is one pytest run of one folder, in its own process group and with a timeout. It fails if it
leaves a process running or finds no test. With CI=true a skipped test fails too.

The last line is `N passed, N failed, N skipped`. Exit status: 0, 1 (a failure), 64 (usage), 69 (the
VM image is missing and only root can build it).
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests import seeds, suites
from tests.bounded import Bounded, Ending
from tests.lanes import Job, Lanes
from tests.vm import image
from tests.vm.debian import VmError

ROOT = Path(__file__).resolve().parent.parent
TOTAL_BOUND_CI_S = 3 * 3600
NOTHING_COLLECTED = 5
EXIT_USAGE = 64
EXIT_UNAVAILABLE = 69


@dataclass(frozen=True)
class Stage:
    folder: str
    bound_s: int
    floor: bool = False
    alone: bool = False

    @property
    def name(self) -> str:
        return f"{self.folder} (floor)" if self.floor else self.folder


# "floor" stages use the oldest supported dependencies. `./corral --help` lists the folders too.
STAGES = (
    Stage("lint", bound_s=600),
    Stage("unit", bound_s=1200),
    Stage("unit", bound_s=900, floor=True),
    Stage("nix", bound_s=1200),
    Stage("contract", bound_s=5400),
    Stage("contract", bound_s=2400, floor=True),
    Stage("crash", bound_s=3600),
    Stage("vm", bound_s=3600, alone=True),
)
ALIASES = {"contract (folders)": "contract", "contract (floor, folders)": "contract (floor)"}
# In parallel the longest stages start first, so that no core is idle at the end.
EARLY = ("crash", "contract", "unit")


@dataclass
class Result:
    stage: Stage
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    took_s: float = 0.0
    interrupted: bool = False
    notes: list[str] = field(default_factory=list)

    def fail(self, note: str, count: int = 1) -> None:
        self.failed += count
        self.notes.append(note)


@dataclass(frozen=True)
class Selection:
    """The stages to run, optionally narrowed to some tests, which a stage may not have.

    `results` is the file to which a parallel stage writes its result. `until` is the monotonic
    deadline for all stages.
    """

    stages: tuple[Stage, ...]
    tests: dict[str, list[str]]
    options: list[str]
    narrowed: bool
    one_by_one: bool = False
    results: Path | None = None
    until: float | None = None
    quick: bool = False


class UsageError(Exception):
    """The command line names something that does not exist; the message lists what does."""


# ---- the command line -----------------------------------------------------------------------


def parse(arguments: Sequence[str]) -> Selection:
    own, _, rest = _split(list(arguments))
    parser = argparse.ArgumentParser(prog="./corral test", allow_abbrev=False)
    parser.add_argument("what", nargs="*", metavar="STAGE|TEST", help=_names())
    parser.add_argument("-k", metavar="EXPR", help="only tests whose name matches, as in pytest")
    suite = parser.add_mutually_exclusive_group()
    suite.add_argument("--full", action="store_true", help="every test, with a fresh seed")
    suite.add_argument("--quick", action="store_true", help="only the quick tests of those named")
    parser.add_argument("--one-by-one", action="store_true", help="one stage after the other")
    parser.add_argument("--lane", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--until", type=float, help=argparse.SUPPRESS)
    parsed, unknown = parser.parse_known_args(own)
    if parsed.lane is not None:
        lane = tuple(stage for stage in STAGES if stage.name in parsed.what)
        return Selection(
            lane, {}, [*unknown, *rest], narrowed=False, results=parsed.lane, until=parsed.until,
            quick=parsed.quick,
        )  # fmt: skip
    options = [*unknown, *rest, *(["-k", parsed.k] if parsed.k else [])]
    folders = {stage.folder for stage in STAGES}
    stages: list[Stage] = []
    tests: dict[str, list[str]] = {}
    for what in parsed.what:
        named = [stage for stage in STAGES if ALIASES.get(what, what) in {stage.folder, stage.name}]
        parts = Path(what.split("::")[0]).parts
        if named:
            stages += named
        elif parts[:1] == ("tests",) and len(parts) > 1 and parts[1] in folders:
            tests.setdefault(parts[1], []).append(what)
        else:
            raise UsageError(f"no stage or test {what}; the stages are: {_names()}")
    narrowed = bool(tests or parsed.k)
    whole = [one for one in STAGES if not one.floor]
    wanted = [*stages, *(stage for stage in whole if stage.folder in tests)]
    chosen = tuple(stage for stage in STAGES if stage in wanted) if wanted else STAGES
    if narrowed and not any(stage.floor and stage.name in parsed.what for stage in STAGES):
        chosen = tuple(stage for stage in chosen if not stage.floor)
    quick = parsed.quick or not (parsed.full or parsed.what or parsed.k)
    if quick:
        chosen = tuple(stage for stage in chosen if not stage.floor and stage.folder != "vm")
    if not chosen:
        raise UsageError("the quick suite has no such stage; leave out --quick")
    one_by_one = parsed.one_by_one or bool(parsed.what or parsed.k)
    return Selection(chosen, tests, options, narrowed, one_by_one, quick=quick)


def _split(arguments: list[str]) -> tuple[list[str], str, list[str]]:
    if "--" not in arguments:
        return arguments, "", []
    at = arguments.index("--")
    return arguments[:at], "--", arguments[at + 1 :]


def _names() -> str:
    return ", ".join(dict.fromkeys(stage.folder for stage in STAGES))


# ---- one stage ------------------------------------------------------------------------------


class Runner:
    def __init__(self, selection: Selection, seed: int, *, ci: bool) -> None:
        self._selection = selection
        self._ci = ci
        self._bounded = Bounded()
        self._deadline = selection.until or deadline(ci=ci)
        self._env = os.environ | {
            seeds.VARIABLE: str(seed),
            "PYTHONHASHSEED": str(seed),
            "PYTHONPATH": f"{ROOT / 'python'}:{ROOT}",
            "PYTHONUNBUFFERED": "1",
        }

    def run(self, stage: Stage) -> Result:
        result = Result(stage)
        python = self._floor_python(result) if stage.floor else Path(sys.executable)
        if python is None:
            return result
        bound_s = min(stage.bound_s, self._deadline - time.monotonic())
        if bound_s <= 0:
            result.fail("did not run: no time was left")
            return result
        with tempfile.TemporaryDirectory(prefix="corral-test-") as scratch:
            tally = Path(scratch) / "tally"
            suite = "quick" if self._selection.quick else "oldest" if stage.floor else "full"
            ending = self._bounded.run(
                self._argv(python, stage, tally),
                bound_s=bound_s,
                env=self._env | {suites.VARIABLE: suite},
            )
            count(tally, result, ended_by_itself=ending.status >= 0 and not ending.timed_out)
        judge(result, ending, self._selection, bound_s=bound_s, ci=self._ci)
        return result

    def _argv(self, python: Path, stage: Stage, tally: Path) -> list[str]:
        tests = self._selection.tests.get(stage.folder) or [f"tests/{stage.folder}"]
        own = ["-q", "--no-header", "-p", "tests.tally", "--tally", str(tally)]
        python_argv = [str(python), "-P", "-m", "pytest"]
        return [*python_argv, *own, *self._selection.options, *tests]

    def _floor_python(self, result: Result) -> Path | None:
        """The environment with the oldest dependencies, made on demand by the entry script."""
        venv = os.environ.get("CORRAL_VENV") or str(ROOT / ".venv")
        made = subprocess.run([ROOT / "corral", "setup", "--floor"], check=False)
        if made.returncode != 0:
            result.fail("did not run: its environment could not be made")
            return None
        return Path(f"{venv}-floor") / "bin" / "python"


def deadline(*, ci: bool) -> float:
    """The monotonic deadline for all stages, if they start now."""
    return time.monotonic() + (TOTAL_BOUND_CI_S if ci else 24 * 3600)


def judge(
    result: Result, ending: Ending, selection: Selection, *, bound_s: float, ci: bool
) -> None:
    """Add the failures that belong to no single test."""
    result.took_s = ending.took_s
    result.interrupted = ending.interrupted
    ran = result.passed + result.failed + result.skipped
    if ending.interrupted:
        result.fail("interrupted")
    elif ending.timed_out:
        result.fail(f"stopped after its bound of {bound_s:.0f} s", count=not result.failed)
    elif not ran and not (selection.narrowed and ending.status == NOTHING_COLLECTED):
        result.fail(f"nothing ran (pytest's exit status {ending.status})")
    elif ending.status not in {0, 1, NOTHING_COLLECTED} and not result.failed:
        result.fail(f"pytest ended with status {ending.status}")
    if ending.leftovers:
        result.fail(f"left running: {', '.join(ending.leftovers)}")
    if ci and result.skipped:
        result.notes.append("skipped tests are failures in CI")


def count(tally: Path, result: Result, *, ended_by_itself: bool) -> None:
    """Add up the plugin's lines; tests that a killed run never finished count as failed."""
    collected = finished = 0
    for line in tally.read_text().splitlines() if tally.exists() else []:
        kind, _, what = line.partition("\t")
        match kind:
            case "collected":
                collected = int(what)
                continue
            case "passed":
                result.passed += 1
            case "failed":
                result.failed += 1
            case "skipped":
                result.skipped += 1
        finished += 1
    if not ended_by_itself and collected > finished:
        result.fail(f"{collected - finished} tests did not end", count=collected - finished)


# ---- all of them ----------------------------------------------------------------------------


def main(arguments: Sequence[str]) -> int:
    try:
        selection = parse(arguments)
    except UsageError as error:
        print(f"corral: {error}", file=sys.stderr)
        return EXIT_USAGE
    # Treat SIGTERM (from an outer timeout) like Ctrl-C, which stops the stage and its processes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    ci = os.environ.get("CI") == "true"
    if selection.results is None and (missing := unprepared(selection)):
        print(f"corral: {missing}", file=sys.stderr)
        return EXIT_UNAVAILABLE
    seed = seeds.choose(fresh=not selection.quick)
    if selection.results is not None:
        results = _run_all(selection, Runner(selection, seed, ci=ci))
        selection.results.write_text(json.dumps(_as_fields(results[0])))
        return 0
    print(f"{seeds.VARIABLE}={seed} (set it to repeat this run)", flush=True)
    if not selection.one_by_one:
        results = _run_side_by_side(selection, seed, deadline(ci=ci))
    else:
        results = _run_all(selection, Runner(selection, seed, ci=ci))
    if selection.narrowed and not any(r.passed + r.failed + r.skipped for r in results):
        results[0].fail("no test matches")
    return _report(results, ci=ci)


def unprepared(selection: Selection) -> str | None:
    """Return the error for missing setup that needs root, to report it before any stage."""
    if os.geteuid() == 0 or all(stage.folder != "vm" for stage in selection.stages):
        return None
    try:
        image.image(lambda _: None)
    except VmError as error:
        return str(error)
    return None


def _run_all(selection: Selection, runner: Runner) -> list[Result]:
    results: list[Result] = []
    for stage in selection.stages:
        print(f"\n== {stage.name}", flush=True)
        result = runner.run(stage)
        print(f"== {_line(result)}", flush=True)
        results.append(result)
        if result.interrupted:
            break
    return results


def _run_side_by_side(selection: Selection, seed: int, until: float) -> list[Result]:
    """Run each stage in a child runner process, which cleans up the stage's leftovers."""
    with tempfile.TemporaryDirectory(prefix="corral-lanes-") as scratch:
        told = {stage.name: Path(scratch) / f"{n}.json" for n, stage in enumerate(STAGES)}
        this = [sys.executable, "-P", "-m", "tests.stages", "--until", str(until)]
        this += ["--quick"] if selection.quick else []
        jobs = [
            Job(
                stage.name,
                [*this, "--lane", str(told[stage.name]), stage.name, "--", *selection.options],
                stage.alone,
            )
            for stage in sorted(selection.stages, key=_turn)
        ]
        lanes = Lanes(Path(scratch), os.environ | {seeds.VARIABLE: str(seed)})
        statuses = lanes.run(jobs)
        return [
            told_of(stage, told[stage.name], statuses.get(stage.name)) for stage in selection.stages
        ]


def _turn(stage: Stage) -> tuple[bool, int]:
    """Sort key: the stages in EARLY, then the others, then those that run alone."""
    return stage.alone, EARLY.index(stage.name) if stage.name in EARLY else len(EARLY)


def told_of(stage: Stage, file: Path, status: int | None) -> Result:
    """Read the result that a stage's process wrote. A missing result is a failure."""
    if file.exists():
        return Result(stage, **json.loads(file.read_text()))
    result = Result(stage)
    how = "it did not begin" if status is None else f"its process ended with {status}"
    result.fail(f"did not run: {how}")
    return result


def _as_fields(result: Result) -> dict[str, Any]:
    return {name: value for name, value in vars(result).items() if name != "stage"}


def _line(result: Result) -> str:
    counts = f"{result.passed} passed, {result.failed} failed, {result.skipped} skipped"
    return "; ".join([f"{result.stage.name}: {counts} in {result.took_s:.0f} s", *result.notes])


def _report(results: Sequence[Result], *, ci: bool) -> int:
    print(f"\n{'stage':<26}{'passed':>8}{'failed':>8}{'skipped':>8}{'time':>8}")
    for one in results:
        print(
            f"{one.stage.name:<26}{one.passed:>8}{one.failed:>8}{one.skipped:>8}"
            f"{one.took_s:>6.0f} s{''.join(f'  {note}' for note in one.notes)}"
        )
    passed = sum(one.passed for one in results)
    failed = sum(one.failed for one in results)
    skipped = sum(one.skipped for one in results)
    print(f"\n{passed} passed, {failed} failed, {skipped} skipped", flush=True)
    return 1 if failed or (ci and skipped) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
