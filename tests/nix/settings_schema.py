"""Generate `modules/lib/settings.json` from the programs' settings models.

The modules turn each entry into an option (`common/settings-options.nix`) and into a check of
`sources.json` (`lib/sources.nix`). `python -m tests.nix.options_page` writes the file.
"""

import json
import re
import typing

from corral.bridge.config.schedule_settings import ScheduleSettings
from corral.bridge.config.webhook_settings import HookSettings
from corral.bridge.settings import AgentSettings, BridgeSettings
from corral.cowboy.config import AgentLimits, Runner, SourceConfig
from tests.nix import nix
from tests.unit.docs.reference import DESCRIPTIONS

FILE = nix.LIB / "settings.json"
# Each model, and its settings that the modules derive or that have an option of another name.
MODELS = {
    "bridge": (BridgeSettings, "agents encryption homeserver_url schedules server_name webhooks"),
    "bridge_agent": (AgentSettings, ""),
    "schedule": (ScheduleSettings, ""),
    "webhook": (HookSettings, ""),
    "limits": (AgentLimits, ""),
    "source": (SourceConfig, "consumer group outbox runner stream"),
}
# The Nix store is public. A secret needs a hand-written option that passes it as a credential.
SECRET_FORMATS = ("password", "path")
NUMBER_OR_FALSE = ["number", False, "null"]


def resolve(schema, definitions):
    """Follow a reference, and drop the alternative `null`: every optional setting accepts it."""
    choices = [one for one in schema.get("anyOf", []) if one.get("type") != "null"]
    if len(choices) == 1:
        return resolve(choices[0], definitions)
    return definitions[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema


def describe_type(schema, definitions):
    schema = resolve(schema, definitions)
    kind = schema.get("type", "any")
    if [one.get("const", one.get("type")) for one in schema.get("anyOf", [])] == NUMBER_OR_FALSE:
        return {"type": "numberOrFalse"}
    if "enum" in schema or "const" in schema:
        return {"type": "enum", "choices": schema.get("enum") or [schema["const"]]}
    if "properties" in schema:
        return {"type": "record", "settings": describe_settings(schema, definitions)}
    if kind == "array":
        return {"type": "list", "of": describe_type(schema.get("items", {}), definitions)}
    if kind == "object":
        values = [*schema.get("patternProperties", {}).values(), schema.get("additionalProperties")]
        value = values[0] if isinstance(values[0], dict) else {}
        return {"type": "map", "of": describe_type(value, definitions)}
    limits = ("minimum", "maximum") if kind == "integer" else ()
    return {"type": kind} | {key: schema[key] for key in limits if key in schema}


def describe_settings(schema, definitions):
    settings = {}
    for name, field in schema["properties"].items():
        setting = describe_type(field, definitions)
        if name in schema.get("required", ()):
            setting["required"] = True
        if (default := field.get("default")) is not None:
            is_whole = isinstance(default, float) and default.is_integer()
            setting["default"] = int(default) if is_whole else default
        if "examples" in field:
            setting["example"] = field["examples"][0]
        settings[name] = setting
    return settings


def describe_model(model, omitted):
    schema = model.model_json_schema()
    definitions, fields = schema.get("$defs", {}), schema["properties"]
    return {
        name: setting | {"description": write_description(name, fields[name], setting)}
        for name, setting in describe_settings(schema, definitions).items()
        if name not in omitted.split()
        and resolve(fields[name], definitions).get("format") not in SECRET_FORMATS
    }


def write_description(name, field, setting):
    text = field.get("description") or DESCRIPTIONS[name]
    # A description is read outside the manual, where a relative link leads nowhere.
    text = re.sub(r"\[([^\]]+)\]\(([^)]+)\)", r"\1 (`docs/reference/\2`)", text)
    if keys := setting.get("of", setting).get("settings"):
        text += f" Keys: {', '.join(f'`{key}`' for key in keys)}."
    default = setting.get("default", [])
    if default != [] and "Unset:" not in text:
        text += f" Unset: `{default if isinstance(default, str) else json.dumps(default)}`."
    return text


def describe_runners():
    return {
        typing.get_args(model.model_fields["kind"].annotation)[0]: describe_model(model, "kind")
        for model in typing.get_args(Runner)
    }


def format_models(value, depth):
    """Put each setting on one line, so that changes to two settings merge."""
    if depth == 0:
        return json.dumps(value, ensure_ascii=False)
    indent = "  " * (3 - depth)
    lines = [f'{indent}"{key}": {format_models(one, depth - 1)}' for key, one in value.items()]
    return "{\n" + ",\n".join(lines) + f"\n{indent[2:]}}}"


def render():
    models = {name: describe_model(*model) for name, model in MODELS.items()}
    models |= {f"runner_{kind}": settings for kind, settings in describe_runners().items()}
    return format_models(models, 2) + "\n"
