"""A project's `environment_script`: the words that source it, and its failures for the doctor."""

import os
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from corral.core.diagnosis.findings import Finding, warning
from corral.core.http import proxies
from corral.core.text import storable
from corral.runner.vendors.providers import PROVIDERS
from corral.runner.vendors.registry import VENDORS, find_command_vendor

TIMEOUT_S: Final = 120.0
FAILURE_SHOWN_S: Final = 86_400
PROGRAM: Final = str(Path(__file__).with_name("sourcing.py"))
_PROXIES: Final = "(?i:(https?|all|no)_proxy)"
_HINT: Final = "fix the script or the clone; the agent works without the script until then"


def locate_script(project: Mapping[str, Any] | None) -> Path | None:
    if project is None or not project.get("environment_script"):
        return None
    return Path(project["path"], project["environment_script"])


class Agent(NamedTuple):
    """The agent that starts after the script, with its variables and its working directory."""

    command: Sequence[str]
    environment: Mapping[str, str]
    folder: Path


def build_wrapper(
    project: Mapping[str, Any] | None,
    agent: Agent,
    purpose: Literal["chat", "terminal"],
    timeout_s: float = TIMEOUT_S,
) -> list[str]:
    """Return the words that go directly before a command. A sandbox also needs `Grant.script`.

    The agent starts even if the script fails. For a `chat`, the first line of output is for
    `parse_outcome`, and the agent starts when it has input.
    """
    script = locate_script(project)
    if project is None or script is None:
        return []
    paths = [str(script), os.path.realpath(project["path"])]
    return [sys.executable, "-IS", PROGRAM, purpose, *paths, str(timeout_s), *_plan_guard(agent)]


def _plan_guard(agent: Agent) -> tuple[str, str]:
    """Return patterns for the variables that the script cannot change, and for those to blank."""
    assignments = dict(word.split("=", 1) for word in agent.command if "=" in word)  # as for `env`
    environment = {**agent.environment, **assignments}
    own = find_command_vendor(agent.command)
    vendors = [own] if own.keyword else VENDORS  # a wrapper may start any of them
    patterns = [_PROXIES]
    for vendor in vendors:
        patterns += vendor.list_account_variables(environment, agent.folder)
    given = list(proxies.PATH_VARIABLES)
    for provider in PROVIDERS.values():
        given += [provider.url_variable, *provider.headers]
    patterns += [name for name in given if name in environment]
    guarded = "|".join(dict.fromkeys(patterns))

    own_dotenv = own.list_own_dotenv(environment, agent.folder)
    if own_dotenv is None:
        return guarded, ""
    return guarded, f"(?!({'|'.join(own_dotenv)})$).+"


class Outcome(NamedTuple):
    """Why the script has failed, or else the variables whose changes were undone."""

    problem: str = ""
    withheld: Sequence[str] = ()


def parse_outcome(line: bytes) -> Outcome:
    problem, _, names = line.decode(errors="replace").partition("\t")
    return Outcome(problem.strip(), [name for name in names.split() if name.isidentifier()])


def identify_script(script: Path | None) -> tuple[int, int] | None:
    """Return a value that changes with the file."""
    if script is None:
        return None
    try:
        status = script.stat()
    except OSError:
        return None
    return status.st_ino, status.st_ctime_ns


class _Failure(NamedTuple):
    text: str
    version: object  # of the script
    expires_s: float


class ScriptFailures:
    """The latest failure in each directory, until the script succeeds there or is changed."""

    def __init__(self, projects: Mapping[str, Mapping[str, Any]]) -> None:
        self._scripts = {name: locate_script(project) for name, project in projects.items()}
        self._failures: dict[tuple[str, Path], _Failure] = {}

    def record(self, project: str, directory: Path, cause: str) -> None:
        """`cause` is empty after a success."""
        self._failures.pop((project, directory), None)
        if cause:
            script = self._scripts[project]
            text = f"in {directory}, the environment script {script} {cause}"
            expires_s = time.monotonic() + FAILURE_SHOWN_S
            self._failures[project, directory] = _Failure(text, identify_script(script), expires_s)

    def list_warnings(self) -> list[Finding]:
        """Return at most one for each project."""
        texts = {}
        for (project, directory), failure in list(self._failures.items()):
            is_same_script = failure.version == identify_script(self._scripts[project])
            if is_same_script and time.monotonic() < failure.expires_s:
                texts[project] = failure.text
            else:
                del self._failures[project, directory]
        for project, script in self._scripts.items():
            if script and not os.access(script, os.R_OK):
                texts[project] = f"the environment script {script} is missing or not readable"
        return [
            warning(f"environment {project}", "environment_script_failed", storable(text), _HINT)
            for project, text in texts.items()
        ]
