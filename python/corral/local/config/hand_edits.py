"""Keep what a person wrote in `corral.toml` when flags change the same table or list."""

import json
import os
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any, Final

from corral.core import files
from corral.core.errors import ConfigError, UsageError
from corral.core.text import printable
from corral.local import terminal
from corral.local.config.paths import locate
from corral.local.config.toml_text import Tables
from corral.local.notes import print_note, print_warning
from corral.local.servers.redis import write_private

RECORD_NAME: Final = "flag-lists.json"
# Ends the record's key for a list's entries of unknown origin. Without that key, all may be:
# release 0.5 recorded nothing, and 0.6 took what 0.5 had saved for a person's entries.
_UNKNOWN: Final = ":unknown"
FlagLists = dict[str, list[str]]  # the values of repeatable flags, by their setting's dotted key


def read_flag_lists(directory: Path) -> FlagLists:
    """Return the entries that flags have saved, and those of unknown origin."""
    path = directory / RECORD_NAME
    if not os.access(path, os.F_OK) or files.describe_loss(path):
        return {}
    return files.read_config(path)


def record_flag_lists(directory: Path, lists: FlagLists) -> None:
    if lists:
        write_private(directory / RECORD_NAME, json.dumps(read_flag_lists(directory) | lists))


def delete_record(directory: Path) -> None:
    (directory / RECORD_NAME).unlink(missing_ok=True)


def keep_added_entries(
    old: Tables,
    new: Tables,
    lists: FlagLists,
    recorded: FlagLists,
    path: Path,
    *,
    may_ask: bool = False,
) -> FlagLists:
    """Put back the entries that a person added to the `lists`, which flags have replaced.

    Return what to record once the new tables are saved.
    """
    record = dict(lists)
    for setting, from_flags in lists.items():
        record[setting + _UNKNOWN] = []
        *parents, key = setting.split(".")
        before = _find_table(old, parents).get(key)
        if not isinstance(before, list):
            continue

        # An entry that neither these flags nor earlier ones named counts as a person's.
        wanted = _respell(from_flags, before, path.parent)
        saved = _respell(recorded.get(setting, []), before, path.parent)
        added = [entry for entry in before if entry not in (*wanted, *saved)]
        doubtful = recorded.get(setting + _UNKNOWN, added)
        unknown = [entry for entry in added if entry in doubtful]
        if may_ask and terminal.has_terminal():
            answers = [(entry, _ask_to_remove(setting, entry, path)) for entry in unknown]
            to_remove = [entry for entry, answer in answers if answer]
            added = [entry for entry in added if entry not in to_remove]
            unknown = [entry for entry, answer in answers if answer is None]
        record[setting + _UNKNOWN] = [entry for entry in unknown if isinstance(entry, str)]

        entries = wanted + added
        if unknown:
            print_warning(
                f"{setting} keeps {_join(unknown)}, which you or an earlier release "
                f"saved; to remove an entry, edit {path}"
            )
        if known := [entry for entry in added if entry not in unknown]:
            print_note(f"{setting} keeps {_join(known)}; to remove an entry, edit {path}")
        if added and all(entry in entries for entry in before):
            # Nothing is removed, so the file's order stays.
            entries = before + [entry for entry in wanted if entry not in before]
        _find_table(new, parents)[key] = entries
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
        *parents, key = setting.split(".")
        _find_table(new, parents)[key] = entries
        record[setting] = list(dict.fromkeys([*recorded.get(setting, ()), *from_flags]))
    return record


def find_list(tables: Tables, setting: str) -> list[Any]:
    """Return the list with this dotted key, or an empty one."""
    *parents, key = setting.split(".")
    entries = _find_table(tables, parents).get(key)
    return entries if isinstance(entries, list) else []


def _ask_to_remove(setting: str, entry: object, path: Path) -> bool | None:
    """Return None if there is no clear answer."""
    question = f"{setting} also has {_join([entry])}, which this command does not name. Remove it?"
    try:
        return terminal.ask_yes_or_no(f"{question} [y/N] ")
    except KeyboardInterrupt:
        raise UsageError(f"interrupted; {path} is unchanged") from None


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


def leave_out(
    table: Tables, keys: Collection[str], agent: str, reason: str, saved_to: Path | None
) -> None:
    """Leave out an agent's keys for one start. Raises `ConfigError` if a file would lose them."""
    if not keys:
        return
    problem = f"agents.{agent}: {', '.join(keys)} {reason}"
    if saved_to:
        raise ConfigError(problem, hint=f"{saved_to} is unchanged; remove that there, and repeat")
    print_warning(f"{problem}; this start leaves that out")
    for key in keys:
        del table[key]


def _find_table(tables: Tables, keys: Sequence[str]) -> Tables:
    for key in keys:
        tables = tables.get(key, {})
    return tables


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
