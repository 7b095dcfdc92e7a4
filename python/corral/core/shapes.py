"""Read another program's JSON, in which any value may have an unexpected type."""

import json
from collections.abc import Mapping
from typing import Any


def as_object(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def parse_object(text: str | bytes) -> dict[str, Any]:
    try:
        return as_object(json.loads(text))
    except ValueError, RecursionError:
        return {}


def as_list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []


def list_diffs(tool_call: Mapping[str, Any]) -> list[dict[str, Any]]:
    items = map(as_object, as_list(tool_call.get("content")))
    return [
        item for item in items if item.get("type") == "diff" and isinstance(item.get("path"), str)
    ]


def list_locations(tool_call: Mapping[str, Any]) -> list[str]:
    paths = (as_object(item).get("path") for item in as_list(tool_call.get("locations")))
    return list(dict.fromkeys(path for path in paths if isinstance(path, str)))


def read_text(item: object) -> str:
    """Return the text of a chunk, or of an item in a tool call's content."""
    content = as_object(as_object(item).get("content"))
    return str(content.get("text") or "")
