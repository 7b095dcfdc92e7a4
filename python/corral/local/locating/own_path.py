"""The PATH on which Corral finds what it runs outside a sandbox, such as Redis and systemctl.

A shell's PATH often includes a project's `.venv/bin`, which a sandboxed agent can write.
"""

import json
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from corral.core.system.search_path import filter_path
from corral.local.locating import lookup
from corral.local.stack import location
from corral.local.stack.agent_path import INSIDE_PATH, OUTSIDE_PATH
from corral.runner.sandbox.programs import passes_through


def build_path(deployments: Sequence[Path] = (), writable: Sequence[Path] = ()) -> str:
    """Return PATH without relative entries, and without folders that a sandbox can write.

    The sandboxes are those of `deployments` and of all deployments that need no `--dir`.
    `writable` adds the paths of sandboxes that have not started yet.
    """
    paths = [*writable, *list_writable(deployments)]
    return filter_path(lambda entry: _is_writable(entry, paths))


def list_writable(deployments: Sequence[Path]) -> list[Path]:
    """Return what the sandboxes of these and all known deployments could write at their start."""
    paths: list[Path] = []
    for deployment in (*deployments, *lookup.list_known()):
        paths += _read_writable(deployment)
    return paths


@contextmanager
def restrict_path(
    deployments: Sequence[Path] = (), writable: Sequence[Path] = ()
) -> Iterator[None]:
    """Give this process and its servers the result of `build_path`.

    Agents without a sandbox lose only the entries in `writable`.
    """
    original = os.environ.get("PATH", os.defpath)
    os.environ["PATH"] = build_path(deployments, writable)
    os.environ[INSIDE_PATH] = original
    kept = [entry for entry in original.split(":") if not _is_writable(Path(entry), writable)]
    os.environ[OUTSIDE_PATH] = ":".join(kept) or os.defpath
    try:
        yield
    finally:
        os.environ["PATH"] = original
        os.environ.pop(INSIDE_PATH, None)
        os.environ.pop(OUTSIDE_PATH, None)


def _is_writable(entry: Path, writable: Sequence[Path]) -> bool:
    """Whether a sandbox could write a PATH entry. A relative one may lead anywhere."""
    if not writable or entry == Path(os.path.realpath(sys.prefix), "bin"):  # read-only inside
        return False
    if not entry.is_absolute():
        return True
    return passes_through(entry, [Path(os.path.realpath(path)) for path in writable])


def _read_writable(deployment: Path) -> Iterator[Path]:
    with suppress(OSError):  # another user's deployment
        for file in (deployment / location.HOMES_FOLDER).glob("*.json"):
            with suppress(OSError, ValueError, KeyError, TypeError):
                plan = json.loads(file.read_bytes())
                yield from map(Path, (plan["home"], *plan["writable"], *plan["workplaces"]))
