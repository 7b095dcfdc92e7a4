"""Assign each test to a suite, by its folder or by `pytest.mark.suite(NAME)`.

quick       `./corral test` and plain `pytest`. The default in tests/unit.
ci          `./corral test --ci`: what CI runs after the quick suite.
full        `./corral test --full`, with the two above. The default in the other folders.
exhaustive  only `./corral test --exhaustive`, which runs every test.

A parameter's marker overrides the function's, which overrides the class's and the module's.

`pytest.mark.variant(*NAMES, every=N)` marks cases of the full suite that repeat one behaviour:
those of a function that differ only in the named parameters, or else all of them. `--full` lets its
seed choose one of these, or one in N.
"""

import functools
import os
import random
import re
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

import pytest

VARIABLE = "CORRAL_SUITE"  # a suite's name, or `oldest` for a run with the oldest dependencies
NAMES = ("quick", "ci", "full", "exhaustive")
PARTIAL = ("quick", "ci")
SAMPLE_OPTION = "--sample-variants"
TESTS = Path(__file__).resolve().parent
_MODULE_MARKER = re.compile(r'^pytestmark = \[?pytest\.mark\.suite\("(ci|full)"\)', re.MULTILINE)
_REPEATED = pytest.mark.variant(every=5).mark  # a test that another module imports


def current() -> str:
    return os.environ.get(VARIABLE, "")


def cores() -> int:
    return len(os.sched_getaffinity(0))


def mark_cases(cases: Iterable[object], chosen: object, marker: pytest.MarkDecorator) -> list:
    """Return the parameters of a test, with the marker on the chosen one."""
    cases = list(cases)
    values = chosen if isinstance(chosen, tuple) else (chosen,)
    cases[cases.index(chosen)] = pytest.param(*values, marks=marker)
    return cases


def mark_servers(fixture: str, servers: Iterable[object]) -> list:
    """Return the parameters of a fixture. A quick test leaves all servers but the first to CI."""
    first, *others = servers
    variant = pytest.mark.variant(fixture)
    later = [variant, pytest.mark.suite("ci", instead_of="quick")]
    return [pytest.param(first, marks=variant), *(pytest.param(one, marks=later) for one in others)]


def mark_variants(cases: Iterable[object], *names: str, every: int = 0) -> list:
    """Return some parameters of a test, each marked as a variant."""
    marker = pytest.mark.variant(*names, every=every)
    rows = [case if isinstance(case, tuple) else (case,) for case in cases]
    return [pytest.param(*row, marks=marker) for row in rows]


def sample_cases(cases: Iterable[object], *, every: int) -> list:
    """Return the parameters of a test. A quick test keeps every Nth, and leaves the rest to CI."""
    marker = pytest.mark.suite("ci", instead_of="quick")
    sampled = []
    for number, case in enumerate(cases):
        values = case if isinstance(case, tuple) else (case,)
        sampled.append(pytest.param(*values, marks=marker) if number % every else case)
    return sampled


def find_suite(item: pytest.Function) -> str:
    if _is_imported(item):
        return "full"
    name = _find_default(item.path)
    for node in item.listchain():
        for marker in node.own_markers:
            if marker.name == "suite" and marker.kwargs.get("instead_of", name) == name:
                (name,) = marker.args
    if name not in NAMES:
        raise pytest.UsageError(f"{item.nodeid}: no suite {name}; there are {', '.join(NAMES)}")
    if name in PARTIAL and not may_hold(item.path, name):
        raise pytest.UsageError(f'{item.nodeid}: its file must itself have `suite("{name}")`')
    return name


def sample_variants(items: list[pytest.Function], seed: int) -> list[pytest.Function]:
    """Return the tests that the full suite runs with this seed."""
    dropped = {item for item in items if find_suite(item) == "exhaustive"}
    groups = defaultdict(list)
    for item in items:
        marker = _REPEATED if _is_imported(item) else item.get_closest_marker("variant")
        if marker and find_suite(item) == "full":
            groups[_name_group(item, marker.args), marker.kwargs.get("every")].append(item)
    for (_, every), variants in groups.items():
        rng = random.Random(f"{seed}:{variants[0].nodeid}")
        rng.shuffle(variants)
        step = every or len(variants)
        dropped |= set(variants) - set(variants[rng.randrange(step) :: step])
    return [item for item in items if item not in dropped]


def _name_group(item: pytest.Function, varied: tuple[str, ...]) -> str:
    function = item.nodeid.partition("[")[0]
    if not varied:
        return function
    others = [value for name, value in item.callspec.params.items() if name not in varied]
    return f"{function} {others}"


@functools.cache
def may_hold(path: Path, suite: str) -> bool:
    """Judge a file by its text, because importing every test takes longer than running most.

    `find_suite` refuses a test that this would miss, such as one with an imported marker.
    """
    text = path.read_text(encoding="utf-8")
    if _find_default(path) == suite and not _MODULE_MARKER.search(text):
        return True
    if suite == "ci" and "sample_cases(" in text:
        return True
    return f'suite("{suite}")' in text or 'suite("quick")' in text


def _find_default(path: Path) -> str:
    return "quick" if path.is_relative_to(TESTS / "unit") else "full"


def _is_imported(item: pytest.Function) -> bool:
    """A module can import another's test, to repeat it with other fixtures in the full suite."""
    home = item.function.__module__
    return home.startswith("tests.") and home != item.module.__name__
