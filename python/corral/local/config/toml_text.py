"""Write TOML, and update a person's file without rewriting the tables that stay the same."""

import json
import re
import tomllib
from collections.abc import Collection, Mapping
from typing import Any, Final

Tables = dict[str, Any]
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")
# A table's header, with the comment lines directly above it.
_SECTION_START: Final = re.compile(r"^(?:#.*\n)*\[", re.MULTILINE)


def format_tables(tables: Mapping[str, Any], nested: Collection[str]) -> str:
    """Format a document. Each member of a table named in `nested` gets a header of its own."""
    return "\n".join(_format_sections(tables, nested).values())


def update_text(text: str, tables: Mapping[str, Any], nested: Collection[str]) -> str:
    """Return a document with the content `tables`. Its unchanged sections keep their text."""
    sections = _format_sections(tables, nested)
    starts = [match.start() for match in _SECTION_START.finditer(text)]
    for start, end in zip([0, *starts], [*starts, len(text)], strict=True):
        section = text[start:end].strip("\n") + "\n"
        content = _parse(section)
        for header, new in sections.items():
            if content == _parse(new):
                sections[header] = section
    updated, plain = "\n".join(sections.values()), format_tables(tables, nested)
    return updated if _parse(updated) == _parse(plain) else plain


def _parse(text: str) -> Tables | None:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return None


def _format_sections(tables: Mapping[str, Any], nested: Collection[str]) -> dict[str, str]:
    scalars = {key: value for key, value in tables.items() if not isinstance(value, dict)}
    sections = {"": _format_pairs(scalars)} if scalars else {}
    for key, table in tables.items():
        if key in scalars:
            continue
        members = {_format_key(key): table}
        if key in nested:
            members = {f"{key}.{_format_key(name)}": member for name, member in table.items()}
        for header, member in members.items():
            sections[header] = f"[{header}]\n{_format_pairs(member)}"
    return sections


def _format_pairs(table: Mapping[str, Any]) -> str:
    return "".join(f"{_format_pair(key, value)}\n" for key, value in table.items())


def _format_pair(key: str, value: object) -> str:
    return f"{_format_key(key)} = {_format_value(value)}"


def _format_key(key: str) -> str:
    return key if _BARE_KEY.fullmatch(key) else _format_value(key)


def _format_value(value: object) -> str:
    if isinstance(value, dict):
        pairs = [_format_pair(key, item) for key, item in value.items() if item is not None]
        return f"{{ {', '.join(pairs)} }}" if pairs else "{}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_format_value, value))}]"
    # JSON's strings and numbers are TOML's, except that TOML also escapes DEL.
    return json.dumps(value, ensure_ascii=False, default=str).replace("\x7f", "\\u007f")
