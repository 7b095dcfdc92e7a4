"""The lists that repeatable flags replace: `--add`, and the report of what a command removed."""

import shlex
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from corral.core.errors import UsageError
from corral.core.text import printable
from corral.local import hints
from corral.local.config.hand_edits import FlagLists, find_list
from corral.local.config.paths import locate
from corral.local.config.toml_text import Tables

SENDERS: Final = "bridge.allowed_senders"
_PATH_FLAGS: Final = {
    "env_files": "--env-file",
    "sandbox_readable": "--sandbox-readable",
    "sandbox_writable": "--sandbox-writable",
}
_FLAGS: Final = {
    "allowed_senders": "--allow",
    "allowed_hosts": "--allow-host",
    "env": "--env",
    "modes": "--allow-mode",
    **_PATH_FLAGS,
}


def check_addition(old: Tables, lists: FlagLists, path: Path) -> None:
    """A sender must pass the bridge's list and the agent's, so a new list would lock people out."""
    if SENDERS not in lists or find_list(old, SENDERS):
        return
    for name, table in old.get("agents", {}).items():
        if table.get("allowed_senders"):
            raise UsageError(
                f"--add --allow: {name} has its own list of people",
                hint=f"add them to agents.{name}.allowed_senders in {path}",
            )


def find_removed(old: Tables, new: Tables, settings: Iterable[str], folder: Path) -> FlagLists:
    """Return the entries that each setting has lost, as its flag takes them."""
    removed = {}
    for setting in settings:
        remaining = _read_entries(new, setting, folder)
        before = _read_entries(old, setting, folder)
        if lost := [entry for entry in before if entry not in remaining]:
            removed[setting] = lost
    return removed


def describe_removed(
    removed: FlagLists, command: Iterable[str], deleted: Collection[str] = ()
) -> list[str]:
    """`command` saves flags in this deployment. `deleted` are variables whose values are gone."""
    lines = [f"no agent uses {name} any more, so its saved value is deleted" for name in deleted]
    flags = []
    for setting, entries in removed.items():
        key = setting.rpartition(".")[2]
        restorable = [entry for entry in entries if key != "env" or entry not in deleted]
        if restorable:
            lines.append(f"removed from {setting}: {', '.join(restorable)}")
        for entry in restorable:
            flags += [_FLAGS[key], entry]
    if flags:
        words = shlex.join([*command, "--add", *flags])
        lines.append(f"to add that again: {hints.program()} {words}")
    return [printable(line) for line in lines]


def _read_entries(tables: Tables, setting: str, folder: Path) -> list[str]:
    entries = [str(entry) for entry in find_list(tables, setting)]
    if setting.rpartition(".")[2] in _PATH_FLAGS:
        return [locate(entry, folder) for entry in entries]
    return entries
