"""Run the services' command-line programs and parse their JSON, for `overview` and `backup`.

A host has wrappers on PATH that switch to the right user. Otherwise this release's modules run,
because the programs on PATH may be those of another release.
"""

import asyncio
import json
import os
import re
import shlex
import shutil
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from corral.core.errors import ConfigError
from corral.core.http import proxies

ANSWER_S: Final = 30.0
ANSWER_MAX_BYTES: Final = 16 * 1024 * 1024
ENV_FILE: Final = "env"
# The bridge's proxy and certificates. People source `env`, which must not change their own proxy.
NETWORK_FILE: Final = "network.json"
EXPORT: Final = re.compile(r"export ([A-Z][A-Z0-9_]*)=(.*)")
_SETTING_PREFIXES: Final = ("COWBOY_", "TAMQ_", "BRIDGE_", "GATEWAY_")
_OF_DEPLOYMENT: Final = "CORRAL_OF_DEPLOYMENT"  # set if the services are those of a `corral up`
_ENTRY_POINT: Final = re.compile(rb"^from corral\.[\w.]+ import ", re.MULTILINE)
_SCRIPT_MAX_BYTES: Final = 65_536
HOST_FILES: Final = {
    "BRIDGE_CONFIG": "a2a-bridge/settings.json",
    "GATEWAY_CONFIG": "a2a-gateway/settings.json",
}


@dataclass(frozen=True)
class Question:
    """A program's subcommand. `key` names its response in our output."""

    key: str
    words: tuple[str, ...]


DOCTOR: Final = Question("doctor", ("doctor",))


@dataclass(frozen=True)
class Program:
    """A service's program and the subcommands to run for `status` and `doctor`.

    The service counts as configured if one of the environment variables in `marks` is set.
    """

    name: str
    module: str
    marks: tuple[str, ...]
    status: tuple[Question, ...]
    doctor: tuple[Question, ...] = (DOCTOR,)

    def argv(self, path: str | None = None) -> list[str]:
        """The command line that starts the program."""
        if path is None:
            path = os.environ.get("PATH", os.defpath)
        for folder in path.split(os.pathsep):
            program = shutil.which(self.name, path=folder)
            if program and _is_wrapper(Path(program)):
                return [program]
        return [sys.executable, "-P", "-m", self.module]

    def choose_argv(self, variables: Mapping[str, str]) -> list[str]:
        """Like `argv`. A host's wrapper would run the host's release for a `corral up` too."""
        return self.argv("" if variables.get(_OF_DEPLOYMENT) else variables.get("PATH"))


def _is_wrapper(program: Path) -> bool:
    """False for what an installer writes: a package's script, or a version manager's shim."""
    if program.parent.name == "shims":
        return False
    with suppress(OSError), program.open("rb") as file:
        return not _ENTRY_POINT.search(file.read(_SCRIPT_MAX_BYTES))
    return True


COWBOY: Final = (Question("agents", ("status",)),)
STATUS: Final = (Question("status", ("status",)),)
PROGRAMS: Final = (
    Program("cowboy", "corral.cowboy.main", ("COWBOY_CONFIG_DIR",), COWBOY),
    Program("tamq", "corral.tamq.main", ("TAMQ_SOCKET",), STATUS),
    Program("a2a-bridge", "corral.bridge.main", ("BRIDGE_CONFIG", "BRIDGE_DATABASE"), STATUS),
    Program("corral-gateway", "corral.gateway.main", ("GATEWAY_CONFIG", "GATEWAY_SOCKET"), STATUS),
)


@dataclass(frozen=True)
class Answer:
    """A program's response: `data` on success, otherwise `trouble`.

    `code` is the program's own error code, or empty if it is unreachable.
    """

    key: str
    data: Mapping[str, Any] | None = None
    trouble: str = ""
    code: str = field(default="", compare=False)


def environment(directories: Sequence[Path], base: Mapping[str, str]) -> dict[str, str]:
    """Return `base` plus the variables in the `env` files of `directories`.

    Raises ConfigError if a file is missing or malformed.
    """
    variables = dict(base)
    for directory in directories:
        file = directory / ENV_FILE
        try:
            lines = file.read_text(encoding="utf-8").splitlines()
        except OSError as error:
            raise ConfigError(
                f"{file}: {error.strerror}", hint="pass the directory of a `corral up`"
            ) from error
        for number, line in enumerate(lines, 1):
            match = EXPORT.fullmatch(line)
            if match is None:
                raise ConfigError(f"{file}: line {number} is not `export NAME=value`")
            variables[match[1]] = "".join(shlex.split(match[2]))
        with suppress(OSError, ValueError):
            network = json.loads((directory / NETWORK_FILE).read_bytes())
            for name in proxies.VARIABLES:
                variables.pop(name, None)
            variables |= network
    return variables


def build_variables(directories: Sequence[Path], search_path: str) -> dict[str, str]:
    """Return the environment for the services' programs.

    A deployment supplies only their settings and its proxy, so it cannot choose what code runs.
    """

    def is_setting(name: str) -> bool:
        return name.startswith(_SETTING_PREFIXES) or name in proxies.VARIABLES

    merged = environment(directories, os.environ)
    settings = {name: value for name, value in merged.items() if is_setting(name)}
    others = {name: value for name, value in os.environ.items() if not is_setting(name)}
    if directories:
        settings[_OF_DEPLOYMENT] = "1"
    return others | settings | {"PATH": search_path}


def of_host(etc: Path = Path("/etc")) -> dict[str, str]:
    """Locate the services that the NixOS modules set up, and this user's TAMQ."""
    from corral.tamq import host_config

    variables = {
        variable: str(etc / file) for variable, file in HOST_FILES.items() if (etc / file).is_file()
    }
    if any((etc / "cowboy").glob("*/sources.json")):
        variables["COWBOY_CONFIG_DIR"] = str(etc / "cowboy")
    socket = host_config.socket_of(host_config.own_name())
    if socket is not None:
        variables["TAMQ_SOCKET"] = str(socket)
    return variables


def find_configured(variables: Mapping[str, str]) -> list[Program]:
    """Return the services that the environment configures."""
    return [program for program in PROGRAMS if any(variables.get(mark) for mark in program.marks)]


async def query(
    program: Program,
    questions: Sequence[Question],
    variables: Mapping[str, str],
    within_s: float = ANSWER_S,
) -> list[Answer]:
    """Run a program's subcommands concurrently. A timeout is reported as `trouble`."""
    return await asyncio.gather(
        *(_run_question(program, question, variables, within_s) for question in questions)
    )


async def start(
    program: Program,
    words: Sequence[str],
    variables: Mapping[str, str],
    stdin: int = asyncio.subprocess.DEVNULL,
) -> asyncio.subprocess.Process:
    """Start a subcommand with `--json`. Raises `OSError`."""
    argv = await asyncio.to_thread(program.choose_argv, variables)
    return await asyncio.create_subprocess_exec(
        *argv,
        *words,
        "--json",
        stdin=stdin,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
        env=add_import_path(variables),
        limit=ANSWER_MAX_BYTES,
    )


def add_import_path(variables: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which a program finds the same modules as this process."""
    return {**variables, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}


def cannot_run(program: Program, question: Question, error: Exception) -> Answer:
    reason = getattr(error, "strerror", None) or type(error).__name__
    return Answer(question.key, trouble=f"{program.name} cannot be run: {reason}")


def timed_out(question: Question, within_s: float) -> Answer:
    return Answer(question.key, trouble=f"no response within {within_s:g} s (see --timeout)")


async def _run_question(
    program: Program, question: Question, variables: Mapping[str, str], within_s: float
) -> Answer:
    try:
        process = await start(program, question.words, variables)
    except OSError as error:
        return cannot_run(program, question, error)
    try:
        async with asyncio.timeout(within_s):
            printed, _ = await process.communicate()
    except TimeoutError:
        return timed_out(question, within_s)
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
    return parse_answer(program, question, printed, process.returncode)


def parse_answer(
    program: Program, question: Question, printed: bytes, status: int | None
) -> Answer:
    """Parse a program's output. No I/O."""
    try:
        data = json.loads(printed)
    except ValueError:
        data = None
    if not isinstance(data, dict):
        words = " ".join(question.words)
        return Answer(
            question.key, trouble=f"`{program.name} {words}` exited with {status} and no result"
        )
    error = data.get("error")
    if data.get("ok") is False and isinstance(error, dict):
        hint = f" ({error['hint']})" if error.get("hint") else ""
        message = f"{error.get('message', 'refused')}{hint}"
        return Answer(question.key, trouble=message, code=str(error.get("code", "")))
    return Answer(question.key, data=data)
