"""Apply the lint rules to the repository. `test_rule_violations.py` shows that each can fail."""

import importlib
import pkgutil
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

import corral
from corral.core import crashpoints
from tests.lint import links, repository, rules

pytestmark = pytest.mark.suite("ci")

# Tests wait for a condition. These are no tests, but benchmarks and deliberately slow agents.
MAY_SLEEP = (
    "tests/harness/a2a/fasta2a_agent.py",
    "tests/harness/a2a/sdk_agent.py",
    "tests/harness/agents/acp_scripted.py",
    "tests/bench/",
)

# The modules that set up connections, and begin and end transactions.
OWN_TRANSACTIONS = {
    "python/corral/core/sqlite/compaction.py",
    "python/corral/core/sqlite/files.py",
    "python/corral/core/sqlite/reader.py",
    "python/corral/core/sqlite/writer.py",
    "python/corral/demo/checker/ledger.py",  # looks at a ledger from outside, read-only
}


def violations(paths: Iterable[Path], rule: Callable[[str], list[str]]) -> list[str]:
    return [f"{repository.name(path)}:{one}" for path in paths for one in rule(path.read_text())]


def assert_none(found: list[str]) -> None:
    assert not found, "\n" + "\n".join(found)


def test_files_fit_in_a_head() -> None:
    assert_none(violations([*repository.of_suffix(".py"), *repository.shell()], rules.too_long))


def test_python_functions_fit_in_a_head() -> None:
    assert_none(violations(repository.of_suffix(".py"), rules.long_python_functions))


def test_shell_functions_fit_in_a_head() -> None:
    assert_none(violations(repository.shell(), rules.long_shell_functions))


def test_no_registry_address_and_no_path_of_one_machine() -> None:
    # Go's module paths look like addresses.
    paths = [path for path in repository.files() if path.name not in {"go.mod", "go.sum"}]
    assert_none(violations(paths, rules.addresses))


def test_tests_wait_for_conditions_instead_of_sleeping() -> None:
    paths = [
        path
        for path in repository.under("tests")
        if not repository.name(path).startswith(MAY_SLEEP)
    ]
    assert_none(violations(paths, rules.sleeps))


def test_sql_lives_in_sql_files() -> None:
    found: list[str] = []
    for path in repository.under("python/corral"):
        owns = repository.name(path) in OWN_TRANSACTIONS
        found += violations([path], lambda text: rules.sql_in_strings(text, control_allowed=owns))  # noqa: B023  called before the next turn of the loop
    assert_none(found)


def test_markdown_links_resolve() -> None:
    found = [
        f"{repository.name(page)}:{one}"
        for page in repository.of_suffix(".md")
        for one in links.broken(page, repository.ROOT)
    ]
    assert_none(found)


def test_pages_that_code_and_options_name_exist() -> None:
    found = [
        f"{repository.name(file)}: {one}"
        for file in repository.files()
        if file.suffix != ".md"
        for one in links.broken_names(file, repository.ROOT)
    ]
    assert_none(found)


def test_changelog_has_an_unreleased_section() -> None:
    assert_none(rules.unreleased((repository.ROOT / "CHANGELOG.md").read_text()))


def test_crash_points_are_registered_constants_that_are_passed() -> None:
    texts = {repository.name(path): path.read_text() for path in repository.under("python/corral")}
    assert_none(rules.crash_points(texts))


def test_crash_point_registry_names_and_documents_every_point() -> None:
    for module in pkgutil.walk_packages(corral.__path__, prefix="corral."):
        if module.name != "corral.local.agents.chat":  # a script, whose import is an alias
            importlib.import_module(module.name)
    points = crashpoints.registered()
    assert points
    for name, doc in points.items():
        assert name.islower()
        assert name.count(".") >= 2
        assert doc
