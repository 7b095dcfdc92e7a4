"""Find the source folder of a tool that `npm link` or an editable install put on PATH."""

import json
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from corral.local.tools.scripts import read_script
from corral.runner.sandbox.programs import trace_links

_SHIM_TARGET: Final = re.compile(r'"\$basedir/([^"$]+)" "\$@"')  # pnpm writes scripts, not links


def list_sources(program: Path) -> list[Path]:
    """Return the real folders outside its installation that a program loads. Raises `OSError`."""
    real = Path(os.path.realpath(program))
    folders = list(_list_linked_packages(program))
    if target := _SHIM_TARGET.search(read_script(real)):
        folders += _list_shim_packages(real.parent / target[1])
    folders += _list_editable_packages(real)
    return list(dict.fromkeys(folders))


def _list_linked_packages(program: Path) -> Iterator[Path]:
    _, links = trace_links(program)
    for link in links:
        folder = Path(os.path.realpath(link))
        if _is_source(folder):
            yield folder


def _list_shim_packages(script: Path) -> list[Path]:
    real = Path(os.path.realpath(script))
    if "node_modules" in real.parts:
        return []
    return [folder for folder in real.parents if _is_source(folder)][:1]


def _is_source(folder: Path) -> bool:
    return "node_modules" not in folder.parts and os.access(folder / "package.json", os.F_OK)


def _list_editable_packages(script: Path) -> Iterator[Path]:
    """PEP 610 records where such a package is, and its RECORD names its scripts."""
    for origin in script.parent.parent.glob("lib/python*/site-packages/*/direct_url.json"):
        with suppress(ValueError, LookupError, TypeError):
            recorded = json.loads(read_script(origin))
            has_script = f"/bin/{script.name}," in read_script(origin.with_name("RECORD"))
            if has_script and recorded["dir_info"]["editable"]:
                yield Path(os.path.realpath(unquote(urlsplit(recorded["url"]).path)))
