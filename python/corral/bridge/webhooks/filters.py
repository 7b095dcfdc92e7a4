"""Match a JSON payload against a webhook's `match` setting. No I/O."""

import json
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any

from corral.bridge.config.webhook_settings import FieldValue


def parse_payload(payload: str) -> Any:
    """Return the payload's JSON value, or None if it has none."""
    try:
        return json.loads(payload, parse_int=Decimal)  # an `int` has a limit on its digits
    except ValueError, RecursionError:
        return None


def matches(payload: Any, wanted: Mapping[str, FieldValue | tuple[FieldValue, ...]]) -> bool:
    """Whether each path leads to one of its values. Values are compared as text, so 42 is "42"."""
    for path, values in wanted.items():
        choices = values if isinstance(values, tuple) else (values,)
        allowed = {_format_value(choice) for choice in choices}
        if not any(_format_value(value) in allowed for value in _find_values(payload, path)):
            return False
    return True


def _find_values(payload: Any, path: str) -> Iterator[object]:
    """A key may contain dots. In an array, a path goes to its index, or else to every element."""
    open_paths = [(payload, f"{path}.")]  # each value, with the path that is left to follow from it
    while open_paths:
        value, rest = open_paths.pop()
        if isinstance(value, list):
            index, _, below = rest.partition(".")
            if index.isdecimal():
                if int(index) < len(value):
                    open_paths.append((value[int(index)], below))
            else:
                open_paths += [(element, rest) for element in value]
        elif isinstance(value, dict):
            dots = [position for position, char in enumerate(rest) if char == "."]
            for dot in dots:
                key = rest[:dot]
                if key in value:
                    open_paths.append((value[key], rest[dot + 1 :]))
        elif not rest:
            yield value


def _format_value(value: object) -> str:
    if value is None or isinstance(value, bool):
        return json.dumps(value)  # null, true or false
    return str(value)
