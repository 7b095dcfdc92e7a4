"""Tell a person how to add a setting to their `corral.toml`, in the style that the file has.

TOML forbids a header for a table that the file has written inline, so no one text suits all files.
"""

import copy
import difflib
import tomllib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from corral.local.config import toml_text
from corral.local.config.toml_text import Tables


def describe_change(path: Path, keys: Sequence[str], values: Tables) -> str:
    """Return the steps that make `values` the table at `keys`. They are tried on the file."""
    settings = toml_text.format_tables(values, ())
    block = f"[{'.'.join(keys)}]\n{settings}"
    try:
        text = path.read_text(encoding="utf-8")
        wanted = tomllib.loads(text)
    except OSError, ValueError:
        return f"{path} cannot be read. It needs this table:\n\n{block.rstrip()}"
    table = wanted
    for key in keys[:-1]:
        table = table.setdefault(key, {})
    table[keys[-1]] = copy.deepcopy(values)
    with suppress(ValueError):
        if tomllib.loads(f"{text}\n{block}") == wanted:
            return f"Put this at the end of {path}, and restart Corral:\n\n{block.rstrip()}"
    return _describe_replacement(path, text, toml_text.update_text(text, wanted, keys[:1]))


def _describe_replacement(path: Path, old_text: str, new_text: str) -> str:
    old = old_text.splitlines()
    new = new_text.splitlines()
    opcodes = difflib.SequenceMatcher(None, old, new).get_opcodes()
    changes = [opcode for opcode in opcodes if opcode[0] != "equal"]
    _, start, _, new_start, _ = changes[0]
    _, _, end, _, new_end = changes[-1]
    if start == end:
        step = f"add this after line {start}"
    elif end == start + 1:
        step = f"replace line {end} with this"
    else:
        step = f"replace lines {start + 1} to {end} with this"
    return "\n".join([f"In {path}, {step}, and restart Corral:", "", *new[new_start:new_end]])
