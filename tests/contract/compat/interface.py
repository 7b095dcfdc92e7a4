"""List the public interface of the `corral` on the path: names, parameters, commands, settings.

`interface-VERSION.json` is this program's output for that release. It never changes.
"""

import ast
import importlib
import inspect
import json
import pkgutil
import sys

import corral

PROGRAMS = ("bridge", "cowboy", "gateway", "overview", "tamq")


def parameters(value) -> list[str]:
    """`name` is positional, `*name` keyword-only, and a trailing `=` marks a default."""
    if not (inspect.isclass(value) or inspect.isroutine(value)):
        return []
    if hasattr(value, "model_fields"):
        return [f"*{k}{'' if v.is_required() else '='}" for k, v in value.model_fields.items()]
    if hasattr(value, "__members__"):
        return []
    try:
        found = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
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
        if not name.startswith("_") and hasattr(owner, name):
            yield prefix + name, " ".join(parameters(getattr(owner, name)))
            if isinstance(node, ast.ClassDef):
                yield from _defined(getattr(owner, name), node.body, f"{name}.")


def commands() -> dict[str, list[str]]:
    def walk(path, command):
        yield path, [flag for one in command.params for flag in one.opts if flag.startswith("-")]
        for name, sub in getattr(command, "commands", {}).items():
            yield from walk(f"{path} {name}", sub)

    return {
        path: flags
        for name in PROGRAMS
        for path, flags in walk(name, importlib.import_module(f"corral.{name}.main").cli)
    }


if __name__ == "__main__":
    rows = {"commands": commands()}
    for info in pkgutil.walk_packages(corral.__path__, "corral."):
        module = importlib.import_module(info.name)
        rows[info.name] = dict(_defined(module, ast.parse(inspect.getsource(module)).body))
    lines = (f"{json.dumps(name)}: {json.dumps(row)}" for name, row in rows.items())
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")
