"""Find the files that a program needs, without the rest of the home in which it is installed."""

import errno
import os
import re
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from corral.runner.sandbox.layout import is_within

LINKS_MAX: Final = 40
_INTERPRETER: Final = re.compile(r"python[\d.]*|node|bun|ruby|perl|(ba|da|z)?sh")
_SHEBANG: Final = re.compile(rb"#!\s*(?:\S*/env\s+(?:-\S+\s+)*)?([^\s\0]+)")


def trace_links(path: Path) -> tuple[Path, dict[Path, Path]]:
    """Return an absolute path's real form, and the links that lead there. Raises `OSError`."""
    real = Path("/")
    rest = list(path.parts)
    links: dict[Path, Path] = {}
    followed = 0
    while rest:
        real = Path(os.path.normpath(real / rest.pop(0)))
        if os.path.islink(real):  # noqa: PTH114  never raises
            followed += 1
            if followed > LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
            links[real] = real.readlink()
            rest = [*links[real].parts, *rest]
            real = real.parent
    return real, links


def passes_through(path: Path, folders: Sequence[Path]) -> bool:
    """Whether a path, or a link on the way, is in one of these real folders. True if unknown."""
    try:
        real, links = trace_links(path)
    except OSError:
        return True
    return any(is_within(step, folders) for step in (*links, real))


def list_program_paths(
    command: Sequence[str], search_path: str, writable: Sequence[Path] = ()
) -> list[Path]:
    """Return a command's program, script, packages and interpreters. Raises `OSError`.

    The agent can change what is `writable`, so a link or an interpreter's path in there leads
    nowhere. A program in such a folder gets that folder.
    """
    names = [command[0]]
    if _INTERPRETER.fullmatch(Path(command[0]).name):
        script = next((word for word in command[1:] if not word.startswith("-")), "")
        if script.startswith("/"):
            names.append(script)
    paths: list[Path] = []
    for name in names:  # the list grows
        file = name if "/" in name else shutil.which(name, path=search_path)
        if not file or not file.startswith("/") or not os.path.isfile(file):  # noqa: PTH113
            continue
        real, links = trace_links(Path(file))
        companions = list_companions(real)
        steps = [*links, real]
        changeable = next((step for step in steps if is_within(step, writable)), None)
        if changeable is None:
            paths.append(Path(file))
            for step in steps:
                paths += _list_packages(step)
        else:
            paths += [folder for folder in writable if changeable.is_relative_to(folder)]
            if changeable == real:
                paths.append(Path(file))
            companions = [word for word in companions if _INTERPRETER.fullmatch(word)]
        names += [companion for companion in companions if companion not in names]
    return paths


def list_companions(program: Path) -> list[str]:
    """Return a script's interpreter, or the programs that come with Node.js."""
    if program.name == "node":
        return ["npm", "npx"]
    try:
        with program.open("rb") as file:
            shebang = _SHEBANG.match(file.readline(256))
    except OSError:
        return []
    return [os.fsdecode(shebang[1])] if shebang else []


def _list_packages(program: Path) -> Iterator[Path]:
    """Yield the parts of its installation that a program loads."""
    prefix = program.parent.parent
    if "node_modules" in program.parts:
        yield Path(*program.parts[: program.parts.index("node_modules") + 1])
    elif program.parent.name == "shims":  # of pyenv, asdf and the like
        yield prefix
    elif program.parent.name == "bin" and os.path.lexists(prefix / "pyvenv.cfg"):
        yield from (prefix / name for name in ("pyvenv.cfg", "bin", "lib", "lib64"))
    elif program.parent.name == "bin" and _INTERPRETER.fullmatch(program.name):
        yield prefix / "lib"
