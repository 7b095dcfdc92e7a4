"""The variables and the directory that runs inherit from their runner.

A unit's PATH, environment files and credentials are meant for the runs. The runner's own settings
and systemd's service variables are not.
"""

import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from corral.core.env_files import read_env_file
from corral.core.errors import UsageError
from corral.runner.network.plan import ForgePlan
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.sandbox.confinement import Sandbox

_PREFIXES = ("COWBOY_", "CORRAL_", "LISTEN_", "MEMORY_PRESSURE_", "WATCHDOG_")
_NAMES = frozenset(
    {
        "FDSTORE",
        "INVOCATION_ID",
        "JOURNAL_STREAM",
        "MAINPID",
        "MANAGERPID",
        "NOTIFY_SOCKET",
        "SYSTEMD_EXEC_PID",
        "TRACEPARENT",
    }
)


def for_runs(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that runs inherit."""
    return {
        name: value
        for name, value in environ.items()
        if name not in _NAMES and not name.startswith(_PREFIXES)
    }


@dataclass
class Inheritance:
    """What runs get from their runner. The files and the directory may come and go.

    `env_files` override `given`, except for its `required` names. `reload` updates `variables` in
    place, so the plans that were built on them follow. A project's token is only in `forges`.
    """

    given: Mapping[str, str] = field(default_factory=dict, repr=False)
    env_files: Sequence[Path] = ()
    required: Sequence[str] = ()
    path_suffix: str | None = None
    directory: Path | None = None
    sandbox: Sandbox | None = None
    variables: dict[str, str] = field(init=False, repr=False)
    forges: dict[str, ForgeRoute] = field(init=False, repr=False, default_factory=dict)

    def __post_init__(self) -> None:
        self.variables = self._take_tokens(dict(self.given))

    @property
    def forge_plans(self) -> Mapping[str, ForgePlan]:
        if self.sandbox is None:
            return {}
        return self.sandbox.plan.forges or {}

    def find_token_problem(self, project: str) -> str:
        if (forge := self.forge_plans.get(project)) is None:
            return ""
        if forge.problem or self.forges[project]["token"]:
            return forge.problem
        return f"{forge.variable} holds no token"

    def reload(self) -> None:
        """Raises `CorralError`, and then changes nothing."""
        variables = {**self.given, **read_variables(self.env_files, self.required, self.given)}
        if self.path_suffix:
            variables["PATH"] = f"{variables.get('PATH', os.defpath)}:{self.path_suffix}"
        if self.sandbox:
            variables = dict(self.sandbox.plan.variables) | variables | self.sandbox.variables
        self.variables.clear()
        self.variables.update(self._take_tokens(variables))

    def _take_tokens(self, variables: dict[str, str]) -> dict[str, str]:
        if not self.forge_plans:
            return variables
        from corral.runner.forge.setup import tokens

        self.forges.update(tokens.build_routes(self.forge_plans, variables))
        return tokens.remove_tokens(self.forge_plans, variables)


def read_variables(
    env_files: Iterable[Path], names: Iterable[str], environ: Mapping[str, str]
) -> dict[str, str]:
    """Read the variables that the user passed on. `--env` overrides `--env-file`."""
    variables: dict[str, str] = {}
    for file in env_files:
        variables |= read_env_file(file)
    for name in names:
        if name not in environ:
            raise UsageError(
                f"--env {name}: the variable is not set",
                hint="export it first; for a service, then repeat `corral service install`",
            )
        variables[name] = environ[name]
    if reserved := sorted(variables.keys() - for_runs(variables).keys()):
        raise UsageError(f"the variable {reserved[0]} is reserved and cannot be passed on")
    return variables
