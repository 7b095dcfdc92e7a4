"""Find agent commands that are unlikely to start, for `check-config` and `doctor`.

These are warnings, because the runner may have another PATH, user or file system than the caller.
Only the program's name is printed: its arguments may contain a secret.
"""

import os
import shutil
import stat
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from corral.core.diagnosis.findings import Finding, warning
from corral.cowboy.config import SourceConfig
from corral.runner.protocol.plan import DEFAULT_ENVIRONMENT

DEFAULT_PATH = DEFAULT_ENVIRONMENT[b"PATH"].decode()
_INSTALL = "install the program, or give its absolute path"
_SHELL_OPERATORS = frozenset({"|", "||", "&&", ">", ">>", "2>&1"})


def check(sources: Mapping[str, SourceConfig], search_path: str | None) -> Iterator[Finding]:
    """Yield a warning per doubtful command. `search_path` is the runs' PATH, or None if unknown."""
    for name, source in sources.items():
        path = getattr(source.runner, "environment", {}).get("PATH", search_path)
        for setting in ("command", "transcriber"):
            if command := getattr(source.runner, setting, None):
                yield from check_command(f"sources.{name}.runner.{setting}", command, path)


def check_command(key: str, command: Sequence[str], path: str | None) -> Iterator[Finding]:
    if problem := _program_problem(command[0], path):
        text, hint = problem
        yield warning(key, "command_unusable", text, hint)
    elif operators := sorted(_SHELL_OPERATORS.intersection(command)):
        text = f"{operators[0]!r} is passed as a plain argument, because no shell is used"
        yield warning(key, "command_needs_shell", text, 'write ["sh", "-c", "..."]')


def _program_problem(program: str, path: str | None) -> tuple[str, str] | None:
    """Return the problem and its fix, or None if no problem can be seen from here."""
    if resolved := shutil.which(program, path=path or DEFAULT_PATH):
        return interpreter_problem(resolved)
    words = program.split()
    first = words[0] if words else ""
    if "=" in first and not first.startswith("/"):
        return "it starts with a variable assignment", "move the variable to runner.environment"
    if first != program and not os.path.lexists(program):
        text = f"the first item contains white space after {first!r}, and no program has that name"
        return text, 'give each argument its own item, as in ["claude", "-p"]'
    if program.startswith(("~", "$")):
        return f"{program!r} is not expanded, because no shell is used", "give the absolute path"
    if program.startswith("/"):
        return _file_problem(Path(program))
    if "/" in program:
        return f"{program!r} depends on the run's working directory", "give the absolute path"
    if path is None:
        return None
    return f"{program!r} is not on the PATH of runs, {path}", _INSTALL


def _file_problem(program: Path) -> tuple[str, str] | None:
    try:
        mode = program.stat().st_mode
    except PermissionError:
        return None  # the agent's user may be able to see it
    except OSError as error:
        return f"{program}: {error.strerror}", _INSTALL
    if not stat.S_ISREG(mode):
        return f"{program} is not a file", _INSTALL
    if not mode & 0o111:
        return f"{program} is not executable", "run chmod +x on it"
    return None


def interpreter_problem(program: str) -> tuple[str, str] | None:
    """Return the problem with a script's #! line and its fix, or None."""
    try:
        if not Path(program).is_file():
            return f"{program} is not a file", _INSTALL
        with Path(program).open("rb") as file:
            line = file.readline(256)
    except OSError:
        return None
    if line.startswith(b"\x7fELF"):
        return None
    words = line[2:].split()
    if not line.startswith(b"#!") or not words or b"\0" in line:
        return f"{program} does not start with a #! line", "add one, and save it without a BOM"
    if line.endswith(b"\r\n"):
        return f"{program} has Windows line endings", "save it with LF line endings"
    if problem := _file_problem(Path(os.fsdecode(words[0]))):
        return f"the interpreter of {program}: {problem[0]}", "correct its #! line"
    return None
