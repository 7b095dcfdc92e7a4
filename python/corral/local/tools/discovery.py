"""Find the user's tools on PATH, with the paths and variables that they need. Nothing is run."""

import os
import re
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from corral.local.tools import installations
from corral.local.tools.installations import MANAGERS, holds_secrets
from corral.local.tools.scripts import is_withheld
from corral.local.tools.sources import list_sources
from corral.runner.sandbox.confinement import SYSTEM
from corral.runner.sandbox.layout import is_within
from corral.runner.sandbox.programs import list_companions, passes_through, trace_links

# Windows' programs under WSL, snaps, Flatpaks and setuid wrappers cannot run in a sandbox.
_FOREIGN: Final = re.compile(r"^/mnt/[a-z]/|/snap/bin|/flatpak/exports/|^/run/wrappers/")


@dataclass
class Tools:
    names: list[str] = field(default_factory=list)
    paths: list[Path] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)
    withheld: list[Path] = field(default_factory=list)  # files that may hold a secret
    sources: dict[str, list[Path]] = field(default_factory=dict)  # by tool; none is in `paths`


def list_programs(search_path: str, excluded: Sequence[Path]) -> list[Path]:
    """Return the programs on PATH that are neither the system's nor Corral's.

    One that is reached through an `excluded` folder is left out.
    """
    own = [] if sys.prefix == sys.base_prefix else [Path(os.path.realpath(sys.prefix))]
    programs: dict[str, Path] = {}
    for folder in _list_folders(search_path, excluded):
        if is_within(folder, SYSTEM) and folder != Path("/usr/local/bin"):  # it often has links
            continue
        with suppress(OSError):
            for path in sorted(folder.iterdir()):
                if not _is_program(path) or not str(path).isprintable():
                    continue
                if not _is_system(path) and not passes_through(path, [*excluded, *own]):
                    programs.setdefault(path.name, path)
    return list(programs.values())


def find_tools(search_path: str, excluded: Sequence[Path]) -> Tools:
    """Return what a sandbox needs for the tools on PATH. Nothing in `excluded` is followed."""
    tools = Tools()
    _add_managers(tools, _list_folders(search_path, excluded), excluded)
    for program in list_programs(search_path, excluded):
        with suppress(OSError):
            needed = list(_list_needs(program, excluded))
            if is_withheld(program, (*needed, *tools.paths)):
                tools.withheld.append(program)
            else:
                tools.sources[program.name] = list_sources(program)
                tools.names.append(program.name)
                tools.paths += [path for path in needed if path not in tools.paths]
    tools.paths = _select_paths(tools.paths, excluded)
    return tools


def _list_folders(search_path: str, excluded: Sequence[Path]) -> list[Path]:
    entries = dict.fromkeys(search_path.split(":"))
    folders = [
        Path(entry) for entry in entries if entry.startswith("/") and not _FOREIGN.search(entry)
    ]
    # uv's installer writes ~/.local/share/../bin.
    plain = [
        Path(os.path.normpath(folder)) for folder in folders if not passes_through(folder, excluded)
    ]
    return list(dict.fromkeys(plain))


def _add_managers(tools: Tools, folders: Sequence[Path], excluded: Sequence[Path]) -> None:
    """Add the paths and variables of each version or package manager that is in use."""
    for manager in MANAGERS:
        root = manager.find_root()
        is_installed = shutil.which(manager.program, path=":".join(map(str, folders)))
        if not (is_installed or any(is_within(folder, [root]) for folder in folders)):
            continue
        with suppress(OSError):
            parts = installations.list_parts(root, manager.parts)
            if not parts or passes_through(root, excluded):
                continue
            tools.paths += parts
            if "installs" in manager.parts:
                tools.paths += Path.home().glob(".tool-versions")
            if manager.is_passed:
                tools.variables[manager.variable] = str(root)
            if manager.program == "mise" and (config := installations.find_mise_config()).exists():
                tools.variables[installations.MISE_CONFIG] = str(config)
                tools.withheld.append(config)


def _list_needs(program: Path, excluded: Sequence[Path]) -> Iterator[Path]:
    """Yield the paths that a program needs: itself, its installation and its interpreters."""
    if _is_system(program.parent.resolve()) and not _is_system(program.parent):
        yield program.parent  # a Nix profile
        return
    programs = [program]
    for path in programs:  # the list grows
        if not _is_program(path) or _is_system(path) or passes_through(path, excluded):
            continue
        yield path
        real, links = trace_links(path)
        for step in (*links, real):
            yield from installations.list_installation(step)
        interpreters = [Path(name) for name in list_companions(real) if name.startswith("/")]
        if (real.parent.parent / "pyvenv.cfg").exists():  # a long path does not fit after #!
            interpreters.append(real.with_name("python"))
        programs += [interpreter for interpreter in interpreters if interpreter not in programs]


def _select_paths(paths: Iterable[Path], excluded: Sequence[Path]) -> list[Path]:
    """Drop what must stay hidden, and what another path already shows."""
    selected: list[Path] = []
    for path in sorted(set(paths), key=lambda path: (os.path.islink(path), path)):  # noqa: PTH114
        if passes_through(path, excluded) or not os.access(path, os.F_OK):
            continue
        real, links = trace_links(path)
        is_shown = all(is_within(step, (*selected, *SYSTEM)) for step in (*links, real))
        if not is_shown and not holds_secrets(path):
            selected.append(path)
    return sorted(selected)


def _is_program(path: Path) -> bool:
    return os.access(path, os.X_OK) and path.is_file()


def _is_system(path: Path) -> bool:
    return is_within(path, SYSTEM) and is_within(Path(os.path.realpath(path)), SYSTEM)
