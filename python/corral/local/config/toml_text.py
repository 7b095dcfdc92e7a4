"""Write TOML, and update a person's file without losing its comments or layout."""

import re
import tomllib
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import InlineTable, Table

Tables = dict[str, Any]


def pick(table: Mapping[str, Any], keys: Collection[str]) -> Tables:
    return {key: value for key, value in table.items() if key in keys}


def omit(table: Mapping[str, Any], keys: Collection[str]) -> Tables:
    return {key: value for key, value in table.items() if key not in keys}


def format_tables(tables: Mapping[str, Any], nested: Collection[str]) -> str:
    """Format a document. Each member of a table named in `nested` gets a header of its own."""
    items = {key: _build(value, 2 if key in nested else 1) for key, value in tables.items()}
    # tomlkit writes ESC as in TOML 1.1, which tomllib reads only from Python 3.15.
    return re.sub(r"\\.", lambda pair: pair[0].replace("e", "u001b"), tomlkit.dumps(items))


def update_text(text: str, tables: Mapping[str, Any], nested: Collection[str]) -> str:
    """Return `text` with the content `tables`, or a new document if tomlkit cannot edit it."""
    plain = format_tables(tables, nested)
    wanted = tomllib.loads(plain)
    # First try to add tables with headers, then inline: no header fits among dotted keys.
    for levels, nested_keys in ((1, nested), (0, ())):
        with suppress(TOMLKitError, ValueError):
            document = tomlkit.parse(text)
            _update(document, tomllib.loads(text), wanted, levels, nested_keys)
            updated = document.as_string()
            if tomllib.loads(updated) == wanted:
                return updated
    return plain


def _update(
    table: Any, old: Tables, new: Tables, levels: int, nested: Collection[str] = ()
) -> None:
    """Edit a tomlkit table from `old` to `new`. `levels` is as in `_build`."""
    if isinstance(table, Table) and table.is_super_table():
        table.trivia.comment = table.trivia.comment_ws = ""  # a copy of its first child's
    body = table.value.body if isinstance(table, Table) else []
    trailing = []  # comments after the last key describe the next table
    while body and body[-1][0] is None:
        trailing.append(body.pop())
    for key in old.keys() - new.keys():
        del table[key]
    for key, value in new.items():
        if isinstance(table, InlineTable):
            headers = 0
        elif key in nested:
            headers = levels + 1
        else:
            headers = levels
        match old.get(key), value:
            case dict(before), dict():
                _update(table[key], before, value, headers - 1)
            case list(before), list() if value[: len(before)] == before:
                table[key].extend(_build(value[len(before) :], 0))
            case before, _ if before != value:
                table[key] = _build(value, headers)
    body.extend(reversed(trailing))


def _build(value: Any, levels: int) -> Any:
    """Tables get headers for this many levels, and are inline below. TOML has no null."""
    if isinstance(value, dict):
        table = tomlkit.table(is_super_table=levels > 1) if levels > 0 else tomlkit.inline_table()
        table.update(
            {key: _build(item, levels - 1) for key, item in value.items() if item is not None}
        )
        return table
    if isinstance(value, list | tuple):
        array = tomlkit.array()
        array.extend(_build(item, 0) for item in value)
        return array
    return value
