"""Find the listed models that resemble one which is newer than the price list. No I/O.

A family is a name without its version: `claude-opus-6` belongs with `claude-opus-5-5`. A new line
of models, such as `gpt-7-nova`, belongs with all that share its first word.
"""

import re
from collections.abc import Iterable
from typing import Final

GENERATION_MAX: Final = 99  # a greater number is a date or a size
_STAGES: Final = frozenset(("preview", "latest", "exp", "beta"))


def list_relatives(name: str, listed: Iterable[str]) -> list[str]:
    """Return the newest generation of each family that has the most of this name's words."""
    words = set(_list_words(name))
    families: dict[tuple[str, ...], list[str]] = {}
    for model in listed:
        family = _list_words(model)
        if len(family) > 1 and words.issuperset(family):
            families.setdefault(family, []).append(model)
    longest = max(map(len, families), default=0)
    relatives = []
    for family, models in families.items():
        if len(family) == longest:
            relatives += _select_newest(models)
    return relatives


def list_namesakes(name: str, listed: Iterable[str]) -> list[str]:
    """Return the newest generation of the models whose first word is in this name."""
    words = set(_list_words(name))
    return _select_newest([model for model in listed if words & set(_list_words(model)[:1])])


def _select_newest(models: list[str]) -> list[str]:
    newest = max(map(_read_generation, models), default=0)
    return [model for model in models if _read_generation(model) == newest]


def _list_words(name: str) -> tuple[str, ...]:
    """A single letter belongs to a version or a size, unless it begins the name, as in `o3`."""
    words = re.findall(r"[a-z]{2,}|^[a-z]", name)
    return tuple(word for word in words if word not in _STAGES)


def _read_generation(name: str) -> int:
    number = re.search(r"\d+(?![\db])", name)  # 20b is a size
    return int(number[0]) if number and int(number[0]) <= GENERATION_MAX else 0
