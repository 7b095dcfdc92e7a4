"""The lists that repeatable flags replace: `--add`, and the report of what a command removed."""

import shlex
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from corral.core.errors import UsageError
from corral.core.text import printable
from corral.local import hints
from corral.local.config.declarations import AGENT_SETTINGS
from corral.local.config.edits import Patch, Target
from corral.local.config.hand_edits import FlagLists, find_list
from corral.local.config.paths import locate
from corral.local.config.toml_text import Tables
from corral.local.stack.findings import note

SENDERS: Final = "bridge.allowed_senders"


def collect_lists(name: str, patch: Patch) -> FlagLists:
    """Return the lists that the edits set, for the agent `name` and for the bridge."""
    lists = {}
    for key, value in patch.read(Target.AGENT).items():
        if key in AGENT_SETTINGS and AGENT_SETTINGS[key].is_list:
            lists[f"agents.{name}.{key}"] = value
    if senders := patch.read(Target.ACCOUNT).get("allowed_senders"):
        lists[SENDERS] = senders
    return lists


def keep_offered_hosts(table: Tables, name: str, recorded: FlagLists, patch: Patch) -> None:
    """--allow-host replaces the hosts of earlier flags, but none from `corral sandbox`."""
    setting = f"agents.{name}.allowed_hosts"
    named = [*recorded.get(setting, []), *table["allowed_hosts"]]
    if kept := [host for host in find_list(patch.recalled, setting) if host not in named]:
        table["allowed_hosts"] += kept
        remedy = f"to remove an entry, edit {patch.path}"
        patch.report(note(f"{setting} keeps {', '.join(kept)}; {remedy}"))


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
        flag = "--allow" if setting == SENDERS else AGENT_SETTINGS[key].flag.name
        for entry in restorable:
            flags += [flag, entry]
    if flags:
        words = shlex.join([*command, "--add", *flags])
        lines.append(f"to add that again: {hints.program()} {words}")
    return [printable(line) for line in lines]


def _read_entries(tables: Tables, setting: str, folder: Path) -> list[str]:
    entries = [str(entry) for entry in find_list(tables, setting)]
    declared = AGENT_SETTINGS.get(setting.rpartition(".")[2])
    if declared and declared.flag.takes_path:
        return [locate(entry, folder) for entry in entries]
    return entries
