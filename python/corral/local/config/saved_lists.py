"""The lists that repeatable flags set: which saved entries stay, and which a command removes."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

from corral.core.errors import UsageError
from corral.core.text import printable
from corral.local.config.declarations import AGENT_SETTINGS
from corral.local.config.edits import Patch, Target
from corral.local.config.paths import locate
from corral.local.config.read import FlagLists
from corral.local.config.toml_text import Tables
from corral.local.stack.findings import warn

SENDERS: Final = "bridge.allowed_senders"
# Ends the record's key for a list's entries of unknown origin. Without that key, all may be:
# release 0.5 recorded nothing, and 0.6 took what 0.5 had saved for a person's entries.
_UNKNOWN: Final = ":unknown"
_QUESTION: Final = "{} also has {}, which this command does not name. Remove it?"


def find_list(tables: Tables, setting: str) -> list[Any]:
    """Return the list with this dotted key, or an empty one."""
    *parents, key = setting.split(".")
    for parent in parents:
        tables = tables.get(parent, {})
    entries = tables.get(key)
    return entries if isinstance(entries, list) else []


def collect_lists(name: str, patch: Patch) -> FlagLists:
    """Return the lists that the edits set, for the agent `name` and for the bridge."""
    lists = {}
    for key, value in patch.read(Target.AGENT).items():
        if key in AGENT_SETTINGS and AGENT_SETTINGS[key].is_list:
            lists[f"agents.{name}.{key}"] = value
    if senders := patch.read(Target.ACCOUNT).get("allowed_senders"):
        lists[SENDERS] = senders
    return lists


def keep_offered_hosts(table: Tables, name: str, patch: Patch) -> None:
    """--allow-host replaces the hosts of earlier flags, but none from `corral sandbox`."""
    setting = f"agents.{name}.allowed_hosts"
    named = [*patch.recorded.get(setting, []), *table["allowed_hosts"]]
    if kept := [host for host in find_list(patch.file.tables, setting) if host not in named]:
        table["allowed_hosts"] += kept
        patch.note_kept(setting, ", ".join(kept))


def keep_added_entries(new: Tables, lists: FlagLists, patch: Patch) -> FlagLists:
    """Put back the entries that a person added to the `lists`, which flags have replaced.

    Return what to record once the new tables are saved.
    """
    record = dict(lists)
    for setting, from_flags in lists.items():
        before = find_list(patch.file.written, setting)
        if not before:  # `new` stays as it is: it may have hosts from `corral sandbox`
            record[setting + _UNKNOWN] = []
            continue

        # An entry that neither these flags nor earlier ones named counts as a person's.
        wanted = _respell(from_flags, before, patch.folder)
        saved = _respell(patch.recorded.get(setting, []), before, patch.folder)
        added = [entry for entry in before if entry not in (*wanted, *saved)]
        doubtful = patch.recorded.get(setting + _UNKNOWN, added)
        unknown = [entry for entry in added if entry in doubtful]
        if patch.ask:
            answers = [(one, patch.ask(_QUESTION.format(setting, _join([one])))) for one in unknown]
            to_remove = [entry for entry, answer in answers if answer]
            added = [entry for entry in added if entry not in to_remove]
            unknown = [entry for entry, answer in answers if answer is None]
        record[setting + _UNKNOWN] = [entry for entry in unknown if isinstance(entry, str)]

        entries = wanted + added
        if unknown:
            origin = "which you or an earlier release saved"
            remedy = f"to remove an entry, edit {patch.file.path}"
            patch.report(warn(f"{setting} keeps {_join(unknown)}, {origin}; {remedy}"))
        if known := [entry for entry in added if entry not in unknown]:
            patch.note_kept(setting, _join(known))
        if added and all(entry in entries for entry in before):
            # Nothing is removed, so the file's order stays.
            entries = before + [entry for entry in wanted if entry not in before]
        find_list(new, setting)[:] = entries
    return record


def keep_all_entries(old: Tables, new: Tables, lists: FlagLists, patch: Patch) -> FlagLists:
    """Like `keep_added_entries`, but for `--add`: the flags' entries follow all the saved ones."""
    if SENDERS in lists and not find_list(old, SENDERS):
        _refuse_second_list(old, patch.file.path)
    record: FlagLists = {}
    for setting, from_flags in lists.items():
        entries = list(find_list(old, setting))
        if not entries:
            record[setting + _UNKNOWN] = []
        for entry in _respell(from_flags, entries, patch.folder):
            if entry not in entries:
                entries.append(entry)
        find_list(new, setting)[:] = entries
        record[setting] = list(dict.fromkeys([*patch.recorded.get(setting, ()), *from_flags]))
    return record


def _refuse_second_list(old: Tables, path: Path) -> None:
    """A sender must pass the bridge's list and the agent's, so a new list would lock people out."""
    for name, table in old.get("agents", {}).items():
        if table.get("allowed_senders"):
            raise UsageError(
                f"--add --allow: {name} has its own list of people",
                hint=f"add them to agents.{name}.allowed_senders in {path}",
            )


def _respell(entries: Sequence[str], written: Sequence[Any], folder: Path) -> list[str]:
    """Return the entries, each as the file has first `written` it if that is the same path."""
    spellings = {locate(one, folder): one for one in reversed(written) if isinstance(one, str)}
    return [spellings.get(entry, entry) for entry in entries]


def _join(entries: Sequence[object]) -> str:
    return printable(", ".join(map(str, entries)))


def find_removed(old: Tables, new: Tables, settings: Iterable[str], folder: Path) -> FlagLists:
    """Return the entries that each setting has lost, as its flag takes them."""
    removed = {}
    for setting in settings:
        remaining = _read_entries(new, setting, folder)
        before = _read_entries(old, setting, folder)
        if lost := [entry for entry in before if entry not in remaining]:
            removed[setting] = lost
    return removed


def _read_entries(tables: Tables, setting: str, folder: Path) -> list[str]:
    entries = [str(entry) for entry in find_list(tables, setting)]
    declared = AGENT_SETTINGS.get(setting.rpartition(".")[2])
    if declared and declared.flag.takes_path:
        return [locate(entry, folder) for entry in entries]
    return entries
