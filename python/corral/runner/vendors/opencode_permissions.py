"""Put the rules of OPENCODE_PERMISSION into opencode's settings, because version 2 ignores it.

In both versions, the last rule that matches a call decides. Version 1 exits if its settings have
version 2's list `permissions`, so the rules go into `permission`, which both read.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any, Final, NamedTuple

from corral.core.shapes import as_list, as_object

PERMISSION: Final = "OPENCODE_PERMISSION"
_NEW_NAMES: Final = {"bash": "shell", "task": "subagent"}
_EDITS: Final = ("write", "patch")
_HOME: Final = re.compile(r"\A(~|\$HOME)(?=/|\Z)")  # version 2 expands it only for a plain action
_OUTSIDE: Final = "external_directory"
# Version 1 asks before a tool leaves the working directory, except for these. Version 2 never does.
_OWN_FOLDERS: Final = ("*/opencode/tool-output/*", "*/opencode/shell/*", "*/skill/*", "*/skills/*")
# Version 2 would create a worktree unasked, and move the session to where it cannot be restored.
_DENIED_TOOLS: Final = ("opencode_session_move", "opencode_worktree_create")


class Rule(NamedTuple):
    action: str
    resource: str
    effect: str


def add_rules(
    config: Mapping[str, Any],
    given: Mapping[str, Any],
    settings: Sequence[Mapping[str, Any]],
    home: str,
) -> dict[str, Any]:
    """Return `config` with the `given` rules last. What any of its `settings` deny stays denied."""
    own = [rule for one in settings for rule in _list_rules(one)]
    wanted = list(_list_rules({"permission": given}))
    patterns: dict[str, list[tuple[str, str]]] = {}
    if _OUTSIDE not in given:
        patterns[_OUTSIDE] = [("*", "ask"), *((folder, "allow") for folder in _OWN_FOLDERS)]
        patterns[_OUTSIDE] += _select([*own, *wanted], _OUTSIDE)
    for action in given:
        chosen = [(rule.resource, rule.effect) for rule in wanted if rule.action == action]
        patterns[action] = _keep_denials(chosen, _select(own, action))
    for action in (rule.action for rule in own if rule.effect == "deny"):
        if action not in given and (chosen := _select(wanted, action)):  # by a wildcard
            patterns[action] = _keep_denials(chosen, _select(own, action))
    patterns |= {tool: [("*", "deny")] for tool in _DENIED_TOOLS}
    rules = [
        Rule(_disguise(name), _HOME.sub(lambda _: home, resource), effect)
        for action, pairs in patterns.items()
        for name in _list_names(action)
        for resource, effect in pairs
    ]
    permission = _read_permission(config) | dict(given)
    for rule in rules:
        effects = permission[rule.action] = dict(as_object(permission.get(rule.action)))
        effects.pop(rule.resource, None)
        effects[rule.resource] = rule.effect
    changed = {**config, "permission": permission, "agent": _keep_plan_read_only(config)}
    if "permissions" in config:  # version 2 reads this list after `permission`
        changed["permissions"] = [*as_list(config["permissions"]), *map(Rule._asdict, rules)]
    return changed


def _keep_denials(
    wanted: list[tuple[str, str]], own: list[tuple[str, str]]
) -> list[tuple[str, str]]:
    """Repeat the settings' denials after the wanted rules. Their exceptions are asked about."""
    general = dict(wanted).get("*", "ask")
    kept: list[tuple[str, str]] = []
    for resource, effect in own:
        if effect == "deny":
            kept.append((resource, effect))
        elif kept:
            kept.append((resource, general))
    return wanted + kept


def _keep_plan_read_only(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the config's agents. A general rule for edits overrides the plan mode's denial."""
    agents = as_object(config.get("agent"))
    plan = as_object(agents.get("plan"))
    return agents | {"plan": plan | {"permission": {"edit": "deny"} | _read_permission(plan)}}


def _disguise(action: str) -> str:
    """Return a pattern for the action that no settings use as a key.

    Version 1 merges all settings by key, so a rule under a used key would not come last.
    """
    return action if action.endswith("*") else f"{action[:-1]}?"


def _list_names(action: str) -> list[str]:
    return [action, _NEW_NAMES[action]] if action in _NEW_NAMES else [action]


def _select(rules: Sequence[Rule], action: str) -> list[tuple[str, str]]:
    names = [*_list_names(action), *(_EDITS if action == "edit" else ())]
    return [
        (rule.resource, rule.effect)
        for rule in rules
        if any(fnmatchcase(name, rule.action) for name in names)
    ]


def _read_permission(config: Mapping[str, Any]) -> dict[str, Any]:
    permission = config.get("permission")
    return {"*": permission} if isinstance(permission, str) else as_object(permission)


def _list_rules(config: Mapping[str, Any]) -> Iterator[Rule]:
    """Yield the valid rules in their order, in each of the three forms."""
    found: list[tuple[object, object, object]] = [
        (tool, "*", "allow" if is_on else "deny")
        for tool, is_on in as_object(config.get("tools")).items()
    ]
    for action, value in _read_permission(config).items():
        effects = value if isinstance(value, dict) else {"*": value}
        found += [(action, resource, effect) for resource, effect in effects.items()]
    for entry in map(as_object, as_list(config.get("permissions"))):
        found.append((entry.get("action"), entry.get("resource"), entry.get("effect")))
    for rule in found:
        match rule:
            case str(action), str(resource), "allow" | "ask" | "deny" as effect:
                yield Rule(action, resource, str(effect))
