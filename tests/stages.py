"""`./corral test [--quick | --ci | --full | --exhaustive] [STAGE | TEST]… [-k EXPR] [-- OPTION…]`.

Without arguments it runs the quick suite (tests/suites.py). A named stage or test runs whole.
A stage runs pytest in parallel, in its own process group and with a timeout.
It fails if it leaves a process running or finds no test. With CI=true a skipped test fails too.
`--full` and `--exhaustive` resume an unfinished run of the same commit (tests/progress.py).

The last line is `N passed, N failed, N skipped`. Exit status: 0, 1 (a failure), 64 (usage), 69 (the
VM image is missing and only root can build it).
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from tests import durations, progress, seeds, suites
from tests.bounded import Bounded, Ending
from tests.vm import image
from tests.vm.debian import VmError

ROOT = Path(__file__).resolve().parent.parent


@dataclass(frozen=True)
class Stage:
    title: str
    timeout_s: int  # only for a hang, so it must be far above the time on a slow machine
    floor: bool = False  # with the oldest supported dependencies
    by_file: bool = False  # each file stays on one worker, which starts its servers once
    spare_workers: int = 0  # beyond one per core, for tests that spend much time waiting
    cores_per_worker: int = 1
    folders: tuple[str, ...] = ()  # in tests/; by default the one named by the title
    parts: tuple[str, ...] = ()  # folders or files with a pytest process of their own
    has_workers: bool = True

    @property
    def name(self) -> str:
        return f"{self.title} (floor)" if self.floor else self.title

    @property
    def paths(self) -> list[str]:
        return [f"tests/{folder}" for folder in self.folders or (self.title,)]


# Stores, protocols and command lines: the places where a library's version matters.
OLDEST_UNIT = (
    "unit/backup", "unit/bridge", "unit/core", "unit/gateway", "unit/overview", "unit/tamq",
    "unit/cowboy/cli", "unit/cowboy/config", "unit/cowboy/doctor", "unit/cowboy/explain",
    "unit/cowboy/engine/test_store_plans.py",
    "unit/cowboy/engine/test_store_rows.py",
    "unit/cowboy/engine/test_store_schema.py",
    "unit/cowboy/engine/test_store_short.py",
    "unit/runner/test_protocol.py",
)  # fmt: skip
OLDEST_CONTRACT = (
    "contract/cowboy/streams/test_consumer.py", "contract/cowboy/test_ledger.py",
    "contract/cowboy/test_operator_commands.py", "contract/tamq/test_commands.py",
    "contract/tamq/test_contract.py", "contract/tamq/test_mcp.py", "contract/bridge/appservice",
    "contract/bridge/ledger/test_admission.py", "contract/bridge/ledger/test_schema.py",
    "contract/gateway/test_stream.py", "contract/gateway/test_tasks.py",
)  # fmt: skip
# The turns fork pytest for each program that they start, which costs less in a small process.
TURNS = "unit/runner/turns"
# These mostly wait, and end at about the time when the emulated scenarios begin.
LONG_IN_CONTAINERS = (
    "vm/test_service_life.py",
    "vm/test_unattended_service.py",
    "vm/test_upgrade.py",
)
# The stages that depend on third-party programs come early, so that a failure shows soon.
# `./corral --help` lists the folders too.
STAGES = (
    Stage("lint", 600),
    Stage("contract", 14400, spare_workers=2),
    Stage("contract", 2400, floor=True, folders=OLDEST_CONTRACT),
    Stage("agents", 10800),  # each test fills a core, so more at once outrun their waits
    Stage("crash", 10800, spare_workers=2),
    # A worker runs two guests at once. An emulated guest that shares its core may never finish
    # booting, because systemd times out its services and starts them again.
    Stage("vm", 10800, by_file=True, cores_per_worker=2, parts=LONG_IN_CONTAINERS),
    Stage("unit", 3600, parts=(TURNS,)),
    Stage("unit", 900, floor=True, folders=OLDEST_UNIT),
    Stage("nix", 1200),
)
FOLDERS = tuple(dict.fromkeys(stage.title for stage in STAGES))
# Each of these is a single stage, so that no core idles between folders. Long tests come first.
WITHOUT_VM = ("crash", "agents", "contract", "lint", "nix", "unit")
QUICK_PARTS = ("unit", "unit/cowboy", "unit/runner", TURNS, "contract/bridge/ledger")
SUITES = {
    "quick": Stage("quick", 900, folders=WITHOUT_VM, parts=QUICK_PARTS, has_workers=False),
    "ci": Stage("ci", 3600, folders=WITHOUT_VM, spare_workers=2),
}


@dataclass
class Result:
    stage: Stage
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    took_s: float = 0.0
    interrupted: bool = False
    notes: list[str] = field(default_factory=list)
    times: list[durations.Duration] = field(default_factory=list)

    def fail(self, note: str) -> None:
        self.failed += 1
        self.notes.append(note)


@dataclass(frozen=True)
class Selection:
    """The stages to run. If they are `narrowed` to some tests, a stage may have none."""

    stages: tuple[Stage, ...]
    tests: dict[str, list[str]]
    options: list[str]
    narrowed: bool
    parallel: bool
    suite: str
    may_resume: bool = False
    is_sampled: bool = False  # the seed chooses among variants


class UsageError(Exception):
    """The command line names something that does not exist; the message lists what does."""


def parse(arguments: list[str]) -> Selection:
    split = arguments.index("--") if "--" in arguments else len(arguments)
    parser = argparse.ArgumentParser(prog="./corral test", allow_abbrev=False)
    parser.add_argument("targets", nargs="*", metavar="STAGE|TEST", help=", ".join(FOLDERS))
    parser.add_argument("-k", metavar="EXPR", help="only tests whose name matches, as in pytest")
    suite = parser.add_mutually_exclusive_group()
    suite.add_argument("--full", action="store_true", help="every stage; the seed chooses variants")
    suite.add_argument("--exhaustive", action="store_true", help="every test, in all variants")
    suite.add_argument("--quick", action="store_true", help="only the quick tests of those named")
    suite.add_argument("--ci", action="store_true", help="what CI runs after the quick suite")
    parser.add_argument("--one-by-one", action="store_true", help="one test at a time")
    parsed, unknown = parser.parse_known_args(arguments[:split])
    options = [*unknown, *arguments[split + 1 :], *(["-k", parsed.k] if parsed.k else [])]
    stages, tests = set(), {}
    for target in parsed.targets:
        named = {stage for stage in STAGES if target in {stage.title, stage.name}}
        top, folder, *_ = *Path(target.partition("::")[0]).parts, "", ""
        if not named and top == "tests" and folder in FOLDERS:
            tests.setdefault(folder, []).append(target)
            named = {stage for stage in STAGES if stage.name == folder}
        if not named:
            raise UsageError(f"no stage or test {target}; the stages are: {', '.join(FOLDERS)}")
        stages |= named
    narrowed = bool(tests or parsed.k)
    is_long = parsed.full or parsed.exhaustive
    quick = parsed.quick or not (is_long or parsed.targets or parsed.k)
    name = "ci" if parsed.ci else "quick" if quick else "full"
    is_partial, parallel = name in suites.PARTIAL, not (parsed.one_by_one or narrowed)
    if is_partial and not (parsed.targets or parsed.k):
        return Selection((SUITES[name],), tests, options, narrowed, parallel, name)
    chosen = tuple(
        stage
        for stage in STAGES
        if stage in (stages or STAGES)
        and not (stage.floor and narrowed and stage.name not in parsed.targets)
        and not (is_partial and (stage.floor or stage.title == "vm"))
    )
    if not chosen:
        raise UsageError(f"the {name} suite has no such stage; leave out --{name}")
    # Options for pytest can leave tests out, so such a run proves nothing about its whole stage.
    may_resume = is_long and not (narrowed or options or os.environ.get("PYTEST_ADDOPTS"))
    return Selection(chosen, tests, options, narrowed, parallel, name, may_resume, parsed.full)


def divide_stage(stage: Stage, selection: Selection) -> list[list[str]]:
    """Return the arguments of each pytest process.

    Every xdist worker collects the whole stage. For short tests, disjoint parts are faster.
    """
    tests = selection.tests.get(stage.title) or stage.paths
    if not selection.parallel:
        return [tests]
    options = []
    if stage.has_workers:
        workers = max(1, suites.cores() // stage.cores_per_worker) + stage.spare_workers
        mode = "loadfile" if stage.by_file else "worksteal"
        options += [f"-n{workers}", f"--dist={mode}", "--no-loadscope-reorder"]
    if not stage.parts:
        return [[*options, *tests]]
    options.append("--override-ini=console_output_style=classic")  # they share the terminal
    parts = [f"tests/{part}" for part in stage.parts]
    rest = [path for path in tests if path not in parts] + [f"--ignore={part}" for part in parts]
    commands = [[*options, *rest]]
    for part in parts:
        nested = [f"--ignore={other}" for other in parts if other.startswith(f"{part}/")]
        # In one process, the turns would run on long after the other parts.
        split = ["-n2"] if part == f"tests/{TURNS}" and not stage.has_workers else []
        commands.append([*options, *split, part, *nested])
    return commands


def run_stage(stage: Stage, selection: Selection, seed: int) -> Result:
    result, python = Result(stage), sys.executable
    if stage.floor:
        if subprocess.run([ROOT / "corral", "setup", "--floor"], check=False).returncode:
            result.fail("did not run: its environment could not be made")
            return result
        python = f"{os.environ.get('CORRAL_VENV') or ROOT / '.venv'}-floor/bin/python"
    env = os.environ | {
        seeds.VARIABLE: str(seed),
        suites.VARIABLE: "oldest" if stage.floor else selection.suite,
        "PYTHONHASHSEED": str(seed),
        "PYTHONPATH": f"{ROOT / 'python'}:{ROOT}",
        "PYTHONUNBUFFERED": "1",
    }
    scratch = Path(tempfile.mkdtemp(prefix="ct"))  # a short name: the tests put sockets below it
    argv = [python, "-P", "-m", "pytest", "-q", "--no-header", *selection.options]
    if selection.is_sampled:
        argv.append(suites.SAMPLE_OPTION)
    commands = [
        [*argv, f"--basetemp={scratch}/{number}", f"--junitxml={scratch}/{number}.xml", *arguments]
        for number, arguments in enumerate(divide_stage(stage, selection))
    ]
    ending = Bounded().run(*commands, bound_s=stage.timeout_s, env=env)
    for report in scratch.glob("*.xml"):
        count_outcomes(report, result)
    add_stage_failures(result, ending, may_be_empty=selection.narrowed)
    if result.times:
        durations.save(name_report(stage, selection), result.times)
    if not result.failed:
        shutil.rmtree(scratch, ignore_errors=True)
    return result


def name_report(stage: Stage, selection: Selection) -> str:
    """A run of a few tests must not replace the durations of the whole stage."""
    words = ["selected" if selection.narrowed else selection.suite]
    if stage.title != selection.suite:
        words.append(stage.title)
    if stage.floor:
        words.append("floor")
    return "-".join(words)


def count_outcomes(report: Path, result: Result) -> None:
    """An expected failure counts as skipped, because it proves nothing."""
    for case in ET.parse(report).iter("testcase"):  # noqa: S314
        if case.get("classname"):
            result.times.append(durations.read_duration(case))
        tags = {child.tag for child in case}
        if tags & {"failure", "error"}:
            result.failed += 1
        elif "skipped" in tags:
            result.skipped += 1
        elif case.get("name"):  # an interrupted test has none
            result.passed += 1


def add_stage_failures(result: Result, ending: Ending, *, may_be_empty: bool) -> None:
    """Add the failures that belong to no single test."""
    result.took_s, result.interrupted = ending.took_s, ending.interrupted
    empty = pytest.ExitCode.NO_TESTS_COLLECTED
    errors = [status for status in ending.statuses if status not in {0, empty}]
    if ending.interrupted:
        result.fail("interrupted")
    elif ending.timed_out:
        result.fail(f"timed out after {result.stage.timeout_s} s")
    elif errors and not result.failed:
        result.fail(f"pytest exited with status {errors[0]}")
    elif set(ending.statuses) == {empty} and not may_be_empty:
        result.fail("no test ran")
    if ending.leftovers:
        result.fail(f"left running: {', '.join(ending.leftovers)}")


def run_or_skip_stage(
    stage: Stage, selection: Selection, record: progress.Progress, *, ci: bool
) -> Result:
    figures = record.stages.get(stage.name)
    if figures and not (ci and figures["skipped"]):
        print("skipped: it has passed on this commit with this seed", flush=True)
        return Result(stage, **figures, notes=["passed earlier"])
    result = run_stage(stage, selection, record.seed)
    if not (result.failed or (ci and result.skipped)):
        figures = {"passed": result.passed, "skipped": result.skipped, "took_s": result.took_s}
        record.add_stage(stage.name, figures)
    return result


def close_progress(record: progress.Progress) -> None:
    left = [stage.name for stage in STAGES if stage.name not in record.stages]
    if left:
        print(f"\nnot passed yet: {', '.join(left)}")
        option = "--full" if record.is_sampled else "--exhaustive"
        print(f"`./corral test {option}` resumes this run, until the commit or the tree changes")
    else:
        progress.FILE.unlink(missing_ok=True)  # the next run takes a fresh seed


def print_summary(results: Sequence[Result], *, ci: bool) -> int:
    print(f"\n{'stage':<26}{'passed':>8}{'failed':>8}{'skipped':>8}{'time':>8}")
    for row in results:
        counts = f"{row.passed:>8}{row.failed:>8}{row.skipped:>8}{row.took_s:>6.0f} s"
        print(f"{row.stage.name:<26}{counts}", *row.notes, sep="  ")
    passed = sum(row.passed for row in results)
    failed = sum(row.failed for row in results)
    skipped = sum(row.skipped for row in results)
    if ci and skipped:
        print("skipped tests are failures in CI")
    print(f"\n{passed} passed, {failed} failed, {skipped} skipped", flush=True)
    return 1 if failed or (ci and skipped) else 0


def main(arguments: list[str]) -> int:
    try:
        selection = parse(arguments)
        if os.geteuid() and any(stage.title == "vm" for stage in selection.stages):
            image.image(lambda _: None)  # only root can build it: say so before any stage
    except (UsageError, VmError) as error:
        print(f"corral: {error}", file=sys.stderr)
        return os.EX_USAGE if isinstance(error, UsageError) else os.EX_UNAVAILABLE
    # Treat SIGTERM (from an outer timeout) like Ctrl-C, which stops the stage and its processes.
    # A background job inherits an ignored SIGINT, which pytest would inherit in turn.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    ci = os.environ.get("CI") == "true"
    record = (
        progress.open_progress(is_sampled=selection.is_sampled) if selection.may_resume else None
    )
    seed = record.seed if record else seeds.choose(fresh=selection.suite not in suites.PARTIAL)
    print(f"{seeds.VARIABLE}={seed} (set it to repeat this run)", flush=True)
    results = []
    for stage in selection.stages:
        print(f"\n== {stage.name}", flush=True)
        if record:
            results.append(run_or_skip_stage(stage, selection, record, ci=ci))
        else:
            results.append(run_stage(stage, selection, seed))
        if results[-1].interrupted:
            break
    if not any(result.passed + result.failed + result.skipped for result in results):
        results[0].fail("no test matches")
    durations.print_slowest(time for result in results for time in result.times)
    if record:
        close_progress(record)
    return print_summary(results, ci=ci)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
