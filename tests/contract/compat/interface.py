"""List the public interface of the `corral` on the path: names, parameters, commands, settings.

`interface-0.11.json` is this program's output for release 0.11, and never changes. The Python
names are those of docs/reference/python-api.md. Hidden commands are left out.
"""

import ast
import contextlib
import functools
import importlib
import inspect
import io
import json
import pkgutil
import re
import sys
from annotationlib import Format

PROGRAMS = {
    "corral": "corral.main",
    **{name: f"corral.{name}.main" for name in ("bridge", "cowboy", "gateway", "tamq")},
}
# The commands of `corral` that parse their own arguments.
ARGPARSE = (
    *("demo", "handoff", "logs", "resume", "sandbox", "say", "up"),
    *("service install", "service restart", "service status", "service uninstall"),
)
CORE = "errors cli settings logs notify sqlite ids clock backoff metrics crashpoints"
# Each module of python-api.md, with a pattern for the names that it offers.
OFFERED = {
    "corral.tamq.adapter": "(Async)?CoordinationEngineAdapter|WakeRequest|WakeReceipt",
    "corral.tamq.client": "(Async)?Client",
    "corral.tamq.errors": "[A-Z][a-z].*",
    **{f"corral.core.{name}": ".*" for name in CORE.split()},
    **dict.fromkeys(PROGRAMS.values(), "cli"),
}
SETTINGS = {
    "bridge": "corral.bridge.settings:BridgeSettings.model_json_schema",
    "cowboy": "corral.cowboy.settings:CowboySettings.model_json_schema",
    "gateway": "corral.gateway.settings:GatewaySettings.model_json_schema",
    "tamq": "corral.tamq.settings:TamqSettings.model_json_schema",
    "sources.json": "corral.cowboy.config_schema:json_schema",
}


def parameters(value) -> list[str]:
    """`name` is positional, `*name` keyword-only, and a trailing `=` marks a default."""
    if not (inspect.isclass(value) or inspect.isroutine(value)):
        return []
    if hasattr(value, "model_fields"):
        return [f"*{k}{'' if v.is_required() else '='}" for k, v in value.model_fields.items()]
    if hasattr(value, "__members__") or value is json.encoder.encode_basestring:
        return []
    try:
        found = inspect.signature(value, annotation_format=Format.STRING).parameters.values()
    except TypeError, ValueError:
        return []
    return [
        "*" * (one.kind is one.KEYWORD_ONLY) + one.name + "=" * (one.default is not one.empty)
        for one in found
        if one.kind not in {one.VAR_POSITIONAL, one.VAR_KEYWORD} and not one.name.startswith("_")
    ]


def _defined(owner, body, prefix=""):
    for node in body:
        target = getattr(node, "target", None) or getattr(node, "targets", [None])[0]
        name = getattr(node, "name", None) or getattr(target, "id", "_")
        if not name.startswith("_") and name in dir(owner):
            yield prefix + name, " ".join(parameters(getattr(owner, name)))
            if isinstance(node, ast.ClassDef):
                yield from _defined(getattr(owner, name), node.body, f"{name}.")


def _list_offered(path):
    module = importlib.import_module(path)
    homes = [module]
    if hasattr(module, "__path__"):  # a package offers what it imports from its modules
        homes += [one for name, one in sorted(sys.modules.items()) if name.startswith(f"{path}.")]
    return {
        name: signature
        for home in homes
        for name, signature in _defined(module, ast.parse(inspect.getsource(home)).body)
        if re.fullmatch(OFFERED[path], name.partition(".")[0])
    }


def _read_flags(program, *words):
    with contextlib.redirect_stdout(io.StringIO()) as printed, contextlib.suppress(SystemExit):
        pkgutil.resolve_name(program)([*words, "--help"])
    options = re.findall(r"^  (-.*?)(?:  |$)", printed.getvalue(), re.MULTILINE)
    return re.findall(r"(?<!\S)--?\w[\w-]*", " ".join(options))


@functools.cache
def commands() -> dict[str, list[str]]:
    def walk(path, command):
        yield path, [flag for one in command.params for flag in one.opts if flag.startswith("-")]
        for name, sub in getattr(command, "commands", {}).items():
            if not sub.hidden:
                yield from walk(f"{path} {name}", sub)

    found = {}
    for name, module in PROGRAMS.items():
        found.update(walk(name, importlib.import_module(module).cli))
    for words in ARGPARSE:
        found[f"corral {words}"] = _read_flags("corral.main:cli", *words.split())
    return found


def _walk_schema(schema, definitions, path=""):
    if "$ref" in schema:
        schema = definitions[schema["$ref"].rpartition("/")[2]]
    for choice in schema.get("enum", [schema["const"]] if "const" in schema else []):
        yield f"{path}={choice}"
    for variant in (*schema.get("anyOf", ()), *schema.get("oneOf", ())):
        yield from _walk_schema(variant, definitions, path)
    named = schema.get("patternProperties", {}).values()
    for item in (schema.get("items"), schema.get("additionalProperties"), *named):
        if isinstance(item, dict):
            yield from _walk_schema(item, definitions, f"{path}.*")
    for key, value in schema.get("properties", {}).items():
        yield f"{path}.{key}"
        yield from _walk_schema(value, definitions, f"{path}.{key}")


def list_settings() -> list[str]:
    """Each key, as in `bridge.agents.*.url`, and each of its choices, as in `bridge.order=room`."""
    found = set()
    for name, function in SETTINGS.items():
        schema = pkgutil.resolve_name(function)()
        found.update(_walk_schema(schema, schema.get("$defs"), name))
    return sorted(found)


if __name__ == "__main__":
    rows = {"commands": commands(), "settings": list_settings()}
    rows |= {path: _list_offered(path) for path in OFFERED}
    lines = (f"{json.dumps(name)}: {json.dumps(row)}" for name, row in rows.items())
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")
