"""Convert the dataclasses of Corral's own formats to JSON and back, by their annotations. No I/O.

Fields go by name, so that a release can add or reorder them. An unknown key is ignored. A missing
key gets its field's default, and so do a null and an unknown enum value that the field does not
allow. Bytes are base64. A record cannot be a named tuple, which msgspec treats as an array.

A field can have a *reader*, as in `Annotated[int, read_count]`. That function gets the JSON value,
or `MISSING`, before its type is checked. It returns the value to use, or raises `ValueError`,
`TypeError`, `LookupError` or `OverflowError`.

The standard `json` parses and writes, because msgspec's refuses the lone surrogates of file names.
msgspec's lax mode is not used, because it takes `1` and `"true"` for true. msgspec is imported on
first use, so that commands which only need a format's constants start quickly.
"""

import dataclasses
import functools
import json
import re
import typing
from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any, Final

MISSING: Final = dataclasses.MISSING
_INVALID: Final = (ValueError, TypeError, LookupError, OverflowError, RecursionError)
_KEY_IN_ERROR: Final = re.compile(r"(?:missing required field `(\w+)`)?(?: - at `\$\.?(\S+)`)?\Z")


class CodecError(ValueError):
    """The input is malformed. The message names a key, and never a value."""


def to_json(value: object) -> Any:
    """Return the value for `json.dumps`, with an object in the place of each dataclass."""
    import msgspec

    return msgspec.to_builtins(value)


def encode(value: object) -> str:
    """Return the value as compact JSON in ASCII."""
    return json.dumps(to_json(value), separators=(",", ":"))


def parse(text: str | bytes | None) -> Any:
    """Return the parsed text, or None if it is absent or not JSON."""
    try:
        return json.loads(text) if text else None
    except ValueError, RecursionError:
        return None


def convert[Value](value: object, kind: type[Value]) -> Value:
    """Read parsed JSON as the type. Raises `CodecError` if any part of it is invalid."""
    import msgspec

    try:
        return msgspec.convert(_prepare(value, kind), kind, str_keys=True)
    except (msgspec.ValidationError, UnicodeError) as error:  # both can quote the value
        found = _KEY_IN_ERROR.search(str(error))
        key = ".".join(filter(None, reversed(found.groups()))) if found else ""
        raise CodecError(f"{key or 'the record'}: missing or invalid") from None


def convert_or_none[Value](value: object, kind: type[Value]) -> Value | None:
    """Read parsed JSON as the type. Return None if any part of it is invalid."""
    try:
        return None if value is None or value is MISSING else convert(value, kind)
    except CodecError:
        return None


def convert_tolerant[Record](value: object, kind: type[Record]) -> Record:
    """Read a dataclass whose invalid fields get their defaults. Every field needs one.

    Use it only if no default grants more than the value that it replaces.
    """
    stored = value if isinstance(value, dict) else {}
    if (record := convert_or_none(stored, kind)) is not None:
        return record
    names = [name for name in _list_fields(typing.cast(Any, kind)) if name in stored]
    valid = [name for name in names if convert_or_none({name: stored[name]}, kind) is not None]
    return convert({name: stored[name] for name in valid}, kind)


def _prepare(value: Any, annotation: Any) -> Any:
    """Apply `_prepare_record` to each record in a value."""
    kind, arguments, _ = _analyse(annotation)
    if isinstance(value, dict) and dataclasses.is_dataclass(kind):
        return _prepare_record(value, kind)
    if isinstance(value, dict) and len(arguments) == 2:
        return {key: _prepare(item, arguments[1]) for key, item in value.items()}
    if isinstance(value, list) and arguments and arguments[1:] in ((), (...,)):
        return [_prepare(item, arguments[0]) for item in value]
    if isinstance(value, list) and kind is tuple and len(value) == len(arguments):
        return list(map(_prepare, value, arguments, strict=True))
    return value


def _prepare_record(stored: Mapping[str, Any], kind: Any) -> dict[str, Any]:
    """Return the known fields as their readers leave them, without those that need a default."""
    fields = {}
    for name, annotation in _list_fields(kind).items():
        value = stored.get(name, MISSING)
        field_kind, _, reader = _analyse(annotation)
        try:
            if reader:
                value = reader(value)
            elif _needs_default(value, annotation, field_kind):
                continue
        except _INVALID:
            raise CodecError(f"{name}: missing or invalid") from None
        if value is not MISSING:
            fields[name] = _prepare(value, annotation) if isinstance(value, dict | list) else value
    return fields


def _needs_default(value: object, annotation: Any, kind: Any) -> bool:
    if value is MISSING:
        return True
    if value is None:
        return not _allows_null(annotation)
    return isinstance(kind, type) and issubclass(kind, Enum) and value not in list(kind)


@functools.cache
def _allows_null(annotation: Any) -> bool:
    import msgspec

    try:
        msgspec.convert(None, annotation)
    except msgspec.ValidationError:
        return False
    return True


@functools.cache
def _list_fields(kind: Any) -> dict[str, Any]:
    annotations = typing.get_type_hints(kind, include_extras=True)
    return {field.name: annotations[field.name] for field in dataclasses.fields(kind)}


@functools.cache
def _analyse(annotation: Any) -> tuple[Any, tuple[Any, ...], Callable[[Any], Any] | None]:
    """Return an annotation's type without `| None`, that type's arguments, and its reader."""
    if isinstance(annotation, typing.TypeAliasType):
        return _analyse(annotation.__value__)
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return *_analyse(arguments[0])[:2], next(filter(callable, arguments[1:]), None)
    if origin is typing.Union:
        return _analyse(arguments[0])
    return origin or annotation, arguments, None
