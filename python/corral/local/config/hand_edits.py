"""Keep what a person wrote in `corral.toml` when flags change the same table or list."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from corral.core.text import printable
from corral.local.config.edits import Patch
from corral.local.config.paths import locate
from corral.local.config.toml_text import Tables
from corral.local.stack.findings import note, warn

# Ends the record's key for a list's entries of unknown origin. Without that key, all may be:
# release 0.5 recorded nothing, and 0.6 took what 0.5 had saved for a person's entries.
_UNKNOWN: Final = ":unknown"
FlagLists = dict[str, list[str]]  # the values of repeatable flags, by their setting's dotted key


def keep_added_entries(
    new: Tables, lists: FlagLists, recorded: FlagLists, patch: Patch
) -> FlagLists:
    """Put back the entries that a person added to the `lists`, which flags have replaced.

    Return what to record once the new tables are saved.
    """
    record = dict(lists)
    path = patch.path
    remedy = f"to remove an entry, edit {path}"
    for setting, from_flags in lists.items():
        before = find_list(patch.written, setting)
        if not before:  # `new` stays as it is: it may have hosts from `corral sandbox`
            record[setting + _UNKNOWN] = []
            continue

        # An entry that neither these flags nor earlier ones named counts as a person's.
        wanted = _respell(from_flags, before, path.parent)
        saved = _respell(recorded.get(setting, []), before, path.parent)
        added = [entry for entry in before if entry not in (*wanted, *saved)]
        doubtful = recorded.get(setting + _UNKNOWN, added)
        unknown = [entry for entry in added if entry in doubtful]
        if patch.ask:
            answers = [(entry, patch.ask(_format_question(setting, entry))) for entry in unknown]
            to_remove = [entry for entry, answer in answers if answer]
            added = [entry for entry in added if entry not in to_remove]
            unknown = [entry for entry, answer in answers if answer is None]
        record[setting + _UNKNOWN] = [entry for entry in unknown if isinstance(entry, str)]

        entries = wanted + added
        if unknown:
            origin = "which you or an earlier release saved"
            patch.report(warn(f"{setting} keeps {_join(unknown)}, {origin}; {remedy}"))
        if known := [entry for entry in added if entry not in unknown]:
            patch.report(note(f"{setting} keeps {_join(known)}; {remedy}"))
        if added and all(entry in entries for entry in before):
            # Nothing is removed, so the file's order stays.
            entries = before + [entry for entry in wanted if entry not in before]
        find_list(new, setting)[:] = entries
    return record


def keep_all_entries(
    old: Tables, new: Tables, lists: FlagLists, recorded: FlagLists, folder: Path
) -> FlagLists:
    """Like `keep_added_entries`, but for `--add`: the flags' entries follow all the saved ones."""
    record: FlagLists = {}
    for setting, from_flags in lists.items():
        entries = list(find_list(old, setting))
        if not entries:
            record[setting + _UNKNOWN] = []
        for entry in _respell(from_flags, entries, folder):
            if entry not in entries:
                entries.append(entry)
        find_list(new, setting)[:] = entries
        record[setting] = list(dict.fromkeys([*recorded.get(setting, ()), *from_flags]))
    return record


def find_list(tables: Tables, setting: str) -> list[Any]:
    """Return the list with this dotted key, or an empty one."""
    *parents, key = setting.split(".")
    for parent in parents:
        tables = tables.get(parent, {})
    entries = tables.get(key)
    return entries if isinstance(entries, list) else []


def _format_question(setting: str, entry: object) -> str:
    return f"{setting} also has {_join([entry])}, which this command does not name. Remove it?"


def _join(entries: Sequence[object]) -> str:
    return printable(", ".join(map(str, entries)))


def keep_spellings(old: Tables, new: Tables, folder: Path) -> None:
    """Put back each relative path, or one with `~`, that a flag has only made absolute."""
    for key in old.keys() & new.keys():
        match old[key], new[key]:
            case dict(before), dict(after):
                keep_spellings(before, after, folder)
            case before, str(after) if key != "command" and _is_same_path(before, after, folder):
                new[key] = before


def _respell(entries: Sequence[str], written: Sequence[Any], folder: Path) -> list[str]:
    """Return the entries, each as the file has `written` it if that is the same path."""
    return [_find_spelling(entry, written, folder) for entry in entries]


def _find_spelling(entry: str, written: Sequence[Any], folder: Path) -> str:
    for spelling in written:
        if _is_same_path(spelling, entry, folder):
            return str(spelling)
    return entry


def _is_same_path(written: object, path: str, folder: Path) -> bool:
    return isinstance(written, str) and locate(written, folder) == path
