"""The published JSON Schema of `sources.json`, derived from its model."""

import json
from typing import Any

from corral.cowboy.config import ENVIRONMENT_PATTERN, PROGRAM_PATTERN, SourcesFile
from corral.runner.protocol.names import NAME_PATTERN


def json_schema() -> dict[str, Any]:
    """The JSON Schema of the file, as published in docs/reference/sources.schema.json.

    It cannot express cross-key rules, such as derived names or the ordering of limits.
    """
    schema = SourcesFile.model_json_schema()
    _close_keys(schema["properties"]["sources"], NAME_PATTERN)
    for name in ("ExecRunner", "AcpRunner"):
        runner = schema["$defs"][name]["properties"]
        _close_keys(runner["environment"], ENVIRONMENT_PATTERN)
        runner["command"]["prefixItems"] = [{"pattern": PROGRAM_PATTERN}]
    _close_keys(schema["$defs"]["AcpRunner"]["properties"]["projects"], NAME_PATTERN)
    untitled: dict[str, Any] = _without_titles(schema)
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "sources.json of cowboy",
        **untitled,
    }


def schema_text() -> str:
    """The published text of `json_schema`."""
    return json.dumps(json_schema(), indent=2, ensure_ascii=False) + "\n"


def _close_keys(table: dict[str, Any], pattern: str) -> None:
    """Restrict an object's keys to `pattern`, the same way for every pydantic version."""
    for values in table.pop("patternProperties", {}).values():
        table["additionalProperties"] = values
    table["propertyNames"] = {"pattern": pattern}


def _without_titles(part: Any) -> Any:
    """Drop the titles that pydantic generates from field names."""
    if isinstance(part, dict):
        return {
            key: _without_titles(value)
            for key, value in part.items()
            if not (key == "title" and isinstance(value, str))
        }
    return [_without_titles(item) for item in part] if isinstance(part, list) else part
