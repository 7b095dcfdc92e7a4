"""Import mautrix's types on Python 3.15, which removed a form of `NamedTuple` that they use."""

import importlib
import typing
from typing import Any


def import_types() -> None:
    """mautrix 0.21 calls `NamedTuple(name, field=type)` once, while it is imported."""
    original: Any = typing.NamedTuple

    def named_tuple(name: str, /, *fields: Any, **by_keyword: Any) -> Any:
        return original(name, *(fields or [list(by_keyword.items())]))

    vars(named_tuple).update(vars(original))  # so that classes can still derive from it
    vars(typing)["NamedTuple"] = named_tuple
    try:
        importlib.import_module("mautrix.types")
    finally:
        vars(typing)["NamedTuple"] = original
