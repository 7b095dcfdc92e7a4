"""`--unattended`: the ordinary settings that it stands for, and what a start says about them."""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from corral.core.diagnosis.findings import Finding
from corral.core.errors import UsageError
from corral.local.config import agents
from corral.local.config.expanded_presets import fold_copy, read_preset
from corral.local.config.mode_warnings import select_jobs
from corral.local.config.toml_text import Tables, omit
from corral.local.stack.findings import brief
from corral.local.stack.own_agent import OwnAgent
from corral.runner.replies.markdown import format_duration
from corral.runner.spending import countable
from corral.runner.vendors.default import Freedom, Vendor
from corral.runner.vendors.modes import find_freedom
from corral.runner.vendors.registry import find_command_vendor, find_vendor

# The NixOS modules read it too.
_SAVED: Final = json.loads(Path(__file__).with_name("unattended.json").read_bytes())


def choose_settings(table: Tables) -> Tables:
    """Return what the flag adds to an isolated agent's table. The user's own values stay."""
    if agents.read_kind(table) != "acp":
        raise UsageError("--unattended needs a coding agent", hint="add --preset or --acp")
    own = fold_copy(table)
    preset = read_preset(own["preset"]) if own.get("preset") else {}
    settings: Tables = dict(_SAVED["always"])
    vendor = find_command_vendor(table.get("command") or preset.get("command", ()))
    variables = dict(own.get("environment", {}).items() - preset.get("environment", {}).items())
    has_own_default = vendor.find_default_mode(variables) != vendor.find_default_mode({})
    if (mode := _find_reviewed_mode(vendor)) and not has_own_default:
        settings["mode"] = mode
    if len(projects := table.get("projects", {})) == 1:
        (settings["default_project"],) = projects
    return omit(settings, own)


def drop_reviewed_mode(table: Tables) -> Tables:
    """Call it before the table gets a program, whose reviewed mode may have another name."""
    vendor = find_vendor(table.get("preset", ""))
    return omit(table, ["mode"]) if table.get("mode") == _find_reviewed_mode(vendor) else table


def _find_reviewed_mode(vendor: Vendor) -> str:
    wanted = Freedom[_SAVED["freedom"].upper()]
    modes = [mode for mode, freedom in vendor.mode_freedom.items() if freedom is wanted]
    return modes[0] if modes else ""


def explain_freedom(name: str, agent: OwnAgent, bridge: Mapping[str, Any]) -> Iterator[Finding]:
    """Say what an agent with these settings does while nobody watches. `bridge` may be empty."""
    runner = agent.runner
    if not (agent.isolate and "auto_continue" in runner):
        return
    lines = []
    turn = f"A turn may take {format_duration(agent.turn_timeout_s)}"
    if not runner["auto_continue"]:
        lines.append(f"{turn}. With auto_continue = false, a failure waits for a person.")
    elif bridge:
        lines.append(f"{turn}, and a chat's task is retried by itself.")
    else:
        lines.append(f"{turn}. Only a bridge retries a task, and none runs here.")
    if project := runner.get("default_project"):
        lines.append(f"New conversations start in the default project, {project}.")
    jobs = []
    for kind in ("webhook", "schedule"):
        jobs += [f"the {kind} {job}" for job in select_jobs(bridge, kind, name)]
    warnings = [_describe_approvals(runner)]
    if bridge:
        jobs.append("schedules made in a chat")
        warnings.append(f"These get the same rights: {', '.join(jobs)}.")
    if countable.find_bypass(runner["command"], agent.collect_variables()):
        warnings.append("Corral cannot count its calls, so set a spend limit at your provider.")
    yield brief(f"{name} works unattended", lines, warnings)


def _describe_approvals(runner: Mapping[str, Any]) -> str:
    vendor = find_command_vendor(runner["command"])
    mode = runner.get("mode") or vendor.find_default_mode(runner.get("environment", {}))
    freedom = find_freedom(mode, vendor)
    if runner.get("permissions") == "allow" or freedom is Freedom.FULL:
        return "By your own settings, it runs every command unasked, without a review."
    fate = "are denied" if runner.get("permissions") == "deny" else "still wait for a person"
    if freedom is Freedom.REVIEWED:
        return (
            f"In the mode {mode}, it edits, runs commands and pushes unasked if a model's review "
            f"agrees. Other approvals {fate}."
        )
    return f"It is in no reviewed mode, so approvals {fate}."
