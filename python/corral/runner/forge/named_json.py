"""Convert named tuples to JSON objects and back, by their annotations. No I/O.

Fields are stored by name, so that a release can add, remove or reorder them: an unknown key is
ignored, and a missing one gets its field's default.
"""

import collections.abc
import functools
import types
import typing
from enum import Enum
from typing import Any


def encode(value: Any) -> Any:
    """Return the value for `json.dumps`, with an object in the place of each named tuple."""
    if hasattr(value, "_asdict"):
        value = value._asdict()
    if isinstance(value, collections.abc.Mapping):
        return {name: encode(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [encode(item) for item in value]
    return value


def decode[Value](kind: type[Value], stored: object) -> Value:
    """Read a named tuple from its JSON object. Raises `TypeError` or `ValueError` if malformed.

    It also reads the array that `json.dumps` makes of it, which child processes exchange.
    """
    annotations = _read_annotations(typing.cast(Any, kind))
    if isinstance(stored, list | tuple):
        stored = dict(zip(annotations, stored, strict=True))
    if not isinstance(stored, dict):
        raise TypeError(f"expected a {kind.__name__}")
    fields = {
        name: _decode_field(annotation, stored[name])
        for name, annotation in annotations.items()
        if name in stored and not _needs_default(annotation, stored[name])
    }
    return kind(**fields)


@functools.cache
def _read_annotations(kind: Any) -> dict[str, Any]:
    return typing.get_type_hints(kind)


def _needs_default(annotation: Any, stored: object) -> bool:
    """Whether the value is a null that the field does not allow, or is not in its enumeration.

    A forge may send the first, and a later release may store the second.
    """
    if stored is None:
        return types.NoneType not in typing.get_args(annotation)
    is_enumeration = isinstance(annotation, type) and issubclass(annotation, Enum)
    return is_enumeration and stored not in list(annotation)


def _decode_field(annotation: Any, stored: Any) -> Any:
    """Return a JSON value as the annotated type. The only union that it knows is `X | None`."""
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if origin in (types.UnionType, typing.Union):
        return None if stored is None else _decode_field(arguments[0], stored)
    if origin is typing.Literal:
        return arguments[arguments.index(stored)]
    if origin in (dict, collections.abc.Mapping):
        key_type, item_type = arguments
        items = _require(dict, stored).items()
        return {key_type(key): _decode_field(item_type, item) for key, item in items}
    if origin is tuple and arguments[-1] is not Ellipsis:
        pairs = zip(arguments, _require(list, stored), strict=True)
        return tuple(_decode_field(item_type, item) for item_type, item in pairs)
    if origin in (tuple, list, collections.abc.Sequence):
        decoded = [_decode_field(arguments[0], item) for item in _require(list, stored)]
        return tuple(decoded) if origin is tuple else decoded
    if hasattr(annotation, "_fields"):
        return decode(annotation, stored)
    if issubclass(annotation, Enum):
        return annotation(stored)
    return _require(int | float if annotation is float else annotation, stored)


def _require(kind: Any, stored: object) -> Any:
    if not isinstance(stored, kind):
        raise TypeError(f"expected {kind}, not {type(stored).__name__}")
    return stored
