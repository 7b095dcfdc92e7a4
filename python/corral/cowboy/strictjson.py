"""Parse a JSON file strictly into a model, naming each error by its key path.

It also rejects repeated keys, lone surrogates, NaN, Infinity, invalid UTF-8 and oversized files.
Errors quote no value from the file, unless the model's own validators do.
"""

import difflib
import json
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

from pydantic import TypeAdapter, ValidationError
from pydantic_core import ErrorDetails

from corral.core import files
from corral.core.errors import ConfigError

KeyPath = tuple[str, ...]

_PLAIN_KEY = re.compile(r"[!-~]+\Z")
_OWN_WORDS = {
    "missing": "is missing",
    "int_type": "must be a whole number",
    "int_from_float": "must be a whole number",
    "string_type": "must be a string",
    "dict_type": "must be an object",
    "model_type": "must be an object",
    "model_attributes_type": "must be an object",
    "tuple_type": "must be a list",
    "list_type": "must be a list",
    "union_tag_not_found": "is missing",
}


@dataclass(frozen=True)
class Problem:
    """One validation error and its key path ("" for the whole file)."""

    path: str
    message: str

    def __str__(self) -> str:
        return f"{self.path}: {self.message}" if self.path else self.message


class RefusedError(ConfigError):
    """A refused file. `problems` has every fault that was found, the message shows the first."""

    def __init__(self, problems: list[Problem], *, hint: str = "") -> None:
        more = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
        super().__init__(f"{problems[0]}{more}", hint=hint)
        self.problems = problems


class KeyPathError(ValueError):
    """Raised by a validator. `path` leads from the validated value to the offending key."""

    def __init__(self, path: tuple[str, ...], message: str) -> None:
        super().__init__(message)
        self.path = path


def read_text(path: Path, *, max_bytes: int) -> str:
    """Read a file of at most `max_bytes`. Raises RefusedError, starting with the file's path."""
    try:
        return files.read_text(path, max_bytes)
    except files.FileError as error:
        raise RefusedError([Problem(str(path), error.problem)], hint=error.hint) from None


def parse[ModelT](model: type[ModelT], text: str, *, unions: Collection[KeyPath] = ()) -> ModelT:
    """Validate JSON text as a model or a dataclass. Raises RefusedError with all problems.

    `unions` are the paths ("*" for any key) of tagged unions. The tag appears in the validator's
    error locations, but is not a key of the file.
    """
    _refuse_loose_json(text)
    adapter = TypeAdapter(model)
    try:
        return adapter.validate_json(text)
    except ValidationError as error:
        details = error.errors(include_url=False, include_input=False)
        known = _keys_of(adapter.json_schema())
        problems = [_problem(detail, unions, known) for detail in details]
    raise RefusedError(problems)


class _Pairs(list[tuple[str, Any]]):
    """A JSON object as written, with its repeated keys."""


def _refuse_loose_json(text: str) -> None:
    try:
        document = json.loads(text, object_pairs_hook=_Pairs, parse_constant=_no_constant)
        _refuse_loose_parts(document, ())
    except json.JSONDecodeError as error:
        problem = f"not JSON: {error.msg}, line {error.lineno} column {error.colno}"
        if hint := files.syntax_hint(text):
            problem += f"; {hint}"
        _refuse("", problem)
    except RecursionError:
        _refuse("", "not valid JSON: nested too deeply")
    except ValueError as error:
        _refuse("", f"not JSON: {error}")
    if not isinstance(document, _Pairs):
        _refuse("", "must be a JSON object")


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a number")


def _refuse_loose_parts(value: object, path: tuple[str | int, ...]) -> None:
    if isinstance(value, _Pairs):
        seen: set[str] = set()
        for key, child in value:
            if key in seen:
                _refuse(_dotted((*path, key)), "appears twice")
            seen.add(key)
            _refuse_surrogates(key, (*path, key))
            _refuse_loose_parts(child, (*path, key))
    elif isinstance(value, list):
        for index, child in enumerate(value):
            _refuse_loose_parts(child, (*path, index))
    elif isinstance(value, str):
        _refuse_surrogates(value, path)


def _refuse_surrogates(text: str, path: tuple[str | int, ...]) -> None:
    """Reject lone surrogates by key. Pydantic's parser rejects them too, but names no key."""
    try:
        text.encode()
    except UnicodeEncodeError:
        _refuse(_dotted(path), "must not contain a lone surrogate")


def _problem(detail: ErrorDetails, unions: Collection[KeyPath], known: set[str]) -> Problem:
    kind = detail["type"]
    context = detail.get("ctx", {})
    path = list(detail["loc"])
    if path[-1:] == ["[key]"]:  # the key itself is invalid
        del path[-1]
    for union in unions:
        if len(path) > len(union) and _leads(path, union):
            del path[len(union)]  # the union's tag
    if kind in {"union_tag_not_found", "union_tag_invalid"}:
        path.append(context["discriminator"].strip("'"))
    cause = context.get("error")
    if isinstance(cause, KeyPathError):
        path.extend(cause.path)
    if kind == "extra_forbidden":
        message = _unknown_key(str(path[-1]), known)
    elif kind == "union_tag_invalid":
        message = f"must be one of {context['expected_tags']}"
    elif kind in {"too_short", "too_long"}:
        bound = "at least {min_length}" if kind == "too_short" else "at most {max_length}"
        message = f"must have {bound.format(**context)} items, has {context['actual_length']}"
    elif isinstance(cause, ValueError):
        message = str(cause)
    else:
        message = _OWN_WORDS.get(kind) or detail["msg"].replace("Input should", "must")
    return Problem(_dotted(tuple(path)), message)


def _leads(path: Sequence[str | int], union: KeyPath) -> bool:
    """Whether the path starts with the union's path."""
    return all(pattern in {"*", key} for pattern, key in zip(union, path, strict=False))


def _unknown_key(key: str, known: set[str]) -> str:
    if key in known:
        return "is not a valid key here"
    near = difflib.get_close_matches(key, known, n=1)
    return f"unknown key; did you mean {near[0]!r}?" if near else "unknown key"


def _keys_of(schema: dict[str, Any]) -> set[str]:
    parts = [schema, *schema.get("$defs", {}).values()]
    keys: set[str] = set()
    for part in parts:
        keys.update(part.get("properties", {}))
    return keys


def _dotted(path: tuple[str | int, ...]) -> str:
    """Format a path as `sources.a2a.read_count`. Empty or unprintable keys are quoted."""
    keys = (str(key) for key in path)
    return ".".join(key if _PLAIN_KEY.match(key) else json.dumps(key) for key in keys)


def _refuse(path: str, message: str) -> NoReturn:
    raise RefusedError([Problem(path, message)])
