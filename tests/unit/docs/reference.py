"""The generated parts of docs/reference. `python -m tests.unit.docs.reference` writes them."""

import importlib
import json
import pkgutil
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import corral.core
import corral.cowboy
import corral.runner
from corral.bridge.config.schedule_settings import ScheduleSettings
from corral.bridge.config.webhook_settings import HookSettings
from corral.bridge.domain import TERMINAL_STATE_OF
from corral.bridge.matrix.messages import NOTICES
from corral.bridge.settings import AgentSettings, BridgeSettings
from corral.core.chat import commands as chat_commands
from corral.core.diagnosis import fault_kinds
from corral.core.errors import CorralError
from corral.core.redis.settings import RedisSettings
from corral.cowboy.config_schema import json_schema
from corral.cowboy.daemon import metrics as gauges
from corral.cowboy.settings import CowboySettings
from corral.cowboy.source_faults import ANOMALIES
from corral.gateway import errors as gateway_errors
from corral.gateway import metrics as gateway_metrics
from corral.gateway.settings import GatewaySettings
from corral.tamq import domain
from corral.tamq.errors import CODES
from corral.tamq.protocol.schema import schema_text
from corral.tamq.settings import TamqSettings
from tests.unit.docs.commands import render_commands, render_corral
from tests.unit.docs.tuning import is_tuning, is_tuning_field

PAGES = Path(__file__).parents[3] / "docs" / "reference"
PART = re.compile(
    r"(<!-- generated ([a-z-]+) by: [^>]* -->\n).*?(<!-- end of the generated)", re.DOTALL
)
# The sentences at the end of a notice that tell its reader what to do.
ADVICE = re.compile(
    r"(?<=\.) (Ask|Check|For|If|Invite|Let|Please|Raise|Reply|Send|To|Try|Use|Verify) .*"
)
TUNING = "**Tuning.** Most deployments keep these defaults."
TUNING_ROWS_MIN = 5  # fewer need no table of their own

# For the bridge's settings that have no description of their own.
DESCRIPTIONS = {
    "appservice_id": "As in the registration.",
    "listen_port": "Port to listen on.",
    "control_capacity_per_job": "Questions, answers, cancellations, posts of one job.",
    "max_task_progress_posts": "Progress messages per job.",
    "claim_interval_s": "Fallback poll interval; a new job wakes the worker at once.",
    "lease_s": "Lease on a job, renewed every third of this time.",
    "retry_initial_s": "First backoff delay.",
    "retry_max_s": "Longest backoff delay.",
    "task_timeout_s": "Task timeout, paused while a question is open.",
    "input_wait_timeout_s": "Time to answer an agent's question.",
    "reconcile_timeout_s": "Time to find or resend a lost call.",
    "shutdown_timeout_s": "Time for running jobs to finish at shutdown.",
    "tombstone_retention_h": "Retention of delivered and denied jobs.",
    "transaction_max_bytes": "Largest transaction from the homeserver.",
    "sender_burst": "Requests that one user may send at once.",
    "room_burst": "Requests that one room may send at once.",
    "agents": "See below.",
    "request_timeout_s": "HTTP timeout. Unset: the bridge's.",
}


def table(headings: list[str], rows: list[list[str]]) -> str:
    lines = [headings, ["---"] * len(headings), *rows]
    return "".join("| " + " | ".join(cells) + " |\n" for cells in lines)


def settings_tables(headings: list[str], rows: list[tuple[bool, list[str]]]) -> str:
    """The settings that a deployment needs, then the rows that are marked as tuning."""
    needed = [row for tuning, row in rows if not tuning]
    tunable = [row for tuning, row in rows if tuning]
    if not needed or len(tunable) < TUNING_ROWS_MIN:
        return table(headings, needed + tunable)
    return "\n".join([table(headings, needed), f"{TUNING}\n", table(headings, tunable)])


def _literal(value):
    """Write a default as users would in JSON or TOML."""
    return value if isinstance(value, str | Path) else json.dumps(value)


def _format_default(value):
    return "" if value in (None, "", [], {}) else f"`{_literal(value)}`"


def commands_in(text, program):
    """The words after `program` in a page's commands: in code, after a prompt or sudo."""
    code = re.findall(r"^```\w*\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    code += re.findall(r"`([^`\n]+)`", text)
    pattern = re.compile(rf"(?:\$ |sudo )*{program} ([a-z][a-z -]*)")
    matches = [pattern.match(line.strip()) for part in code for line in part.splitlines()]
    return [tuple(match[1].split()) for match in matches if match]


def render_settings(model, prefix=None, omitted=()):
    rows = []
    for name, field in model.model_fields.items():
        if name in omitted:
            continue
        value = "" if field.default_factory or field.default is None else field.default
        if isinstance(value, tuple | list):
            value = json.dumps(value) if value else ""
        elif name == "socket_mode":
            value = f"{value:04o}"
        default = (
            "required" if field.is_required() else "" if value == "" else f"`{_literal(value)}`"
        )
        key = f"{prefix}_{name.upper()}" if prefix else name
        row = [f"`{key}`", default, field.description or DESCRIPTIONS[name]]
        rows.append((is_tuning_field(name, field), row))
    return settings_tables(["setting", "default", "meaning"], rows)


def render_agent_settings():
    inherited = ("task_timeout_s", "input_wait_timeout_s", "request_timeout_s", "unprompted_budget")
    names = ", ".join(f"`{name}`" for name in inherited)
    tables = render_settings(AgentSettings, omitted=inherited)
    return f"{tables}\nAn agent can also replace the bridge's {names}.\n"


def render_sources():
    """One table for each object of the schema, so that a new runner cannot be left out."""
    schema = json_schema()
    definitions = schema["$defs"]
    titles = {"AgentLimits": "`limits`", "SourceConfig": "Each of `sources`"}
    parts = {"The file": schema} | {title: definitions[name] for name, title in titles.items()}
    for name, part in definitions.items():
        if name not in titles and "properties" in part:
            kind = part["properties"].get("kind", {}).get("const")
            parts[f'`runner` with `"kind": "{kind}"`' if kind else f"`{name}`"] = part
    headings = ["key", "default", "meaning"]
    sections = []
    printed = []
    for title, part in parts.items():
        rows = _keys(part, definitions)
        text = settings_tables(headings, [row for row in rows if row not in printed])
        if repeated := [cells[0] for tuning, cells in rows if (tuning, cells) in printed]:
            text += f"\nIt also takes {', '.join(repeated)}, as above.\n"
        sections.append(f"### {title}\n\n{text}")
        printed += rows
    return "\n".join(sections)


def _keys(part: dict[str, Any], definitions: dict[str, Any]) -> list[tuple[bool, list[str]]]:
    required = set(part["required"]) if "required" in part else set()
    rows = []
    for key, value in part["properties"].items():
        if key == "kind":  # the heading has it
            continue
        default = "required" if key in required else _format_default(value.get("default", {}))
        meaning = value["description"] + _name_choices(value, definitions)
        types = {one.get("type") for one in value.get("anyOf", [value])}
        numeric = not types.isdisjoint({"integer", "number"})
        tuning = is_tuning(key, numeric=numeric, required=key in required)
        rows.append((tuning, [f"`{key}`", default, meaning]))
    return rows


def _name_choices(value: dict[str, Any], definitions: dict[str, Any]) -> str:
    """The sentence with a key's choices. Only the schema has types and ranges."""
    if "anyOf" in value:  # a value or null
        value = value["anyOf"][0]
    if "$ref" in value:
        value = definitions[value["$ref"].rsplit("/", 1)[1]]
    if "const" in value:
        return f" Always `{value['const']}`."
    choices = ", ".join(f"`{choice}`" for choice in value.get("enum", ()))
    return f" One of {choices}." if choices else ""


def render_cowboy_errors() -> str:
    return tabulate_codes(error_classes())


def tabulate_codes(kinds: Mapping[str, type[CorralError]]) -> str:
    rows = [
        [f"`{code}`", str(exit_code(kinds[code])), explain_error(kinds[code])]
        for code in sorted(kinds)
    ]
    return table(["code", "exit status", "meaning"], rows)


def explain_error(kind: type[CorralError]) -> str:
    """The first paragraph of the class's own docstring is for users."""
    return " ".join((kind.__doc__ or "").partition("\n\n")[0].split())


def exit_code(kind: type[CorralError]) -> int:
    """What `cowboy` exits with: a fault without a code of its own is an internal one."""
    return 70 if kind.code == CorralError.code else kind.exit_code


def error_classes() -> dict[str, type[CorralError]]:
    """The class of each code; where several share one, the class nearest to the base."""
    for package in (corral.core, corral.cowboy, corral.runner):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            importlib.import_module(module.name)
    found: dict[str, type[CorralError]] = {}
    level: list[type[CorralError]] = [CorralError]
    while level:
        for kind in sorted(level, key=lambda kind: kind.__qualname__):
            if kind.__module__.startswith(("corral.core.", "corral.cowboy.", "corral.runner.")):
                found.setdefault(kind.code, kind)
        level = [inner for kind in level for inner in kind.__subclasses__()]
    return found


def render_cowboy_metrics() -> str:
    rows = [
        *([f"`cowboy_{n}`", "agent, source", doc] for n, doc in gauges.SOURCE.items()),
        *([f"`cowboy_{n}`", "agent, source, state", doc] for n, doc in gauges.STATE.items()),
        *([f"`cowboy_{n}`", "agent, source, kind", doc] for n, doc in gauges.KIND.items()),
        *([f"`cowboy_{n}`", "agent", doc] for n, doc in gauges.AGENT.items()),
    ]
    kinds = [
        [f"`{kind}`", meaning] for kind, meaning in gauges.KINDS.items() if kind not in ANOMALIES
    ]
    anomalies = ", ".join(f"`{kind}`" for kind in gauges.KINDS if kind in ANOMALIES)
    kinds.append([anomalies, "anomalies, which `cowboy doctor` explains for a day"])
    states = ", ".join(f"`{state}`" for state in gauges.STATES)
    return (
        f"{table(['metric', 'labels', 'meaning'], rows)}\n`state` is one of {states}.\n\n"
        f"{table(['kind', 'counts'], kinds)}"
    )


def render_gateway_metrics() -> str:
    rows = [
        [f"`gateway_{name}{suffix}`", ", ".join(labels), doc]
        for metrics, suffix in ((gateway_metrics.GAUGES, ""), (gateway_metrics.COUNTERS, "_total"))
        for name, (labels, doc) in metrics.items()
    ]
    return table(["metric", "labels", "meaning"], rows)


def render_bridge_notices() -> str:
    sections = []
    for state in dict.fromkeys(TERMINAL_STATE_OF[reason] for reason in NOTICES):
        reasons = [reason for reason in NOTICES if TERMINAL_STATE_OF[reason] is state]
        lines = [f"- `{reason.value}`: {ADVICE.sub('', NOTICES[reason])}\n" for reason in reasons]
        sections.append(f"## `{state.value}`\n\n{''.join(lines)}")
    return "\n".join(sections)


def render_chat_commands() -> str:
    agents = {1: "coding agents", 2: "coding and chat agents", 3: "every agent"}
    rows = []
    for command in chat_commands.COMMANDS:
        usage = command.format_usage()
        others = [f"`{one}`" for one in command.spellings if f"`{one}" not in usage]
        effect = f"{command.help[0].upper()}{command.help[1:]}."
        rows.append([", ".join([usage, *others]), effect, agents[len(command.agents)]])
    return table(["Command", "Effect", "For"], rows)


def list_gateway_errors() -> list[type[gateway_errors.GatewayError]]:
    base = gateway_errors.GatewayError
    kinds = [one for one in vars(gateway_errors).values() if isinstance(one, type)]
    return [kind for kind in kinds if issubclass(kind, base) and kind is not base]


def render_gateway_errors() -> str:
    rows = [
        [f"`{kind.code}`", str(kind.rpc_code).replace("-", "−"), explain_error(kind)]
        for kind in list_gateway_errors()
    ]
    return table(["reason", "code", "meaning"], rows)


def render_tamq_states() -> str:
    lines = (domain.__doc__ or "").splitlines()
    return "\n".join(line for line in lines if line.startswith("|")) + "\n"


def render_tamq_errors() -> str:
    codes = tabulate_codes(CODES)
    retryable = " and ".join(f"`{code}`" for code in sorted(CODES) if CODES[code].retryable)
    return f"{codes}\nOnly {retryable} are retryable.\n"


def render_faults() -> str:
    def quote(codes):
        return ", ".join(f"`{code}`" for code in sorted(codes))

    groups = {}
    for kind, codes in fault_kinds.CODES.items():
        alert = "No." if kind.reason else "If it lasts." if kind.must_last else "At once."
        groups.setdefault(alert, []).extend(codes.split())
    return table(["alert", "codes"], [[alert, quote(codes)] for alert, codes in groups.items()])


PARTS = {
    "bridge-agents": render_agent_settings,
    "schedules": lambda: render_settings(ScheduleSettings),
    "webhooks": lambda: render_settings(HookSettings),
    "bridge-commands": lambda: render_commands("a2a-bridge"),
    "bridge-notices": render_bridge_notices,
    "bridge-settings": lambda: render_settings(BridgeSettings, "BRIDGE"),
    "chat-commands": render_chat_commands,
    "commands": lambda: render_commands("cowboy"),
    "corral-commands": render_corral,
    "errors": render_cowboy_errors,
    "faults": render_faults,
    "gateway-commands": lambda: render_commands("corral-gateway"),
    "gateway-errors": render_gateway_errors,
    "gateway-metrics": render_gateway_metrics,
    "gateway-settings": lambda: render_settings(
        GatewaySettings, "GATEWAY", RedisSettings.model_fields
    ),
    "metrics": render_cowboy_metrics,
    "settings": lambda: render_settings(CowboySettings, "COWBOY"),
    "sources": render_sources,
    "tamq-commands": lambda: render_commands("tamq"),
    "tamq-errors": render_tamq_errors,
    "tamq-settings": lambda: render_settings(TamqSettings, "TAMQ"),
    "tamq-states": render_tamq_states,
}


def render_pages():
    """Return the right text of each file that has a generated part."""
    pages = {PAGES / "tamq.schema.json": schema_text()}
    for page in (*PAGES.glob("*.md"), PAGES.parent / "how-to" / "talk-to-an-agent.md"):
        pages[page] = PART.sub(lambda m: f"{m[1]}\n{PARTS[m[2]]()}\n{m[3]}", page.read_text())
    return pages


if __name__ == "__main__":
    for path, text in render_pages().items():
        path.write_text(text)
