"""The generated parts of docs/reference. `python -m tests.unit.docs.reference` writes them."""

import importlib
import inspect
import json
import pkgutil
import re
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
from corral.gateway import metrics as gateway_metrics
from corral.gateway.settings import GatewaySettings
from corral.tamq import domain
from corral.tamq.daemon import server
from corral.tamq.errors import CODES
from corral.tamq.protocol import frames, requests
from corral.tamq.protocol.schema import schema_text
from corral.tamq.settings import TamqSettings
from corral.tamq.storage import endpoints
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
    headings = ["key", "value", "default", "meaning"]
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
        default = "required" if key in required else f"`{_literal(value.get('default', {}))}`"
        meaning = value["description"]
        types = {one.get("type") for one in value.get("anyOf", [value])}
        numeric = not types.isdisjoint({"integer", "number"})
        tuning = is_tuning(key, numeric=numeric, required=key in required)
        rows.append((tuning, [f"`{key}`", _value(value, definitions), default, meaning]))
    return rows


def _value(value: dict[str, Any], definitions: dict[str, Any]) -> str:
    if "anyOf" in value:  # a value or null
        value = value["anyOf"][0]
    if "$ref" in value:
        value = definitions[value["$ref"].rsplit("/", 1)[1]]
    if "enum" in value:
        return " or ".join(f"`{choice}`" for choice in value["enum"])
    if "const" in value:
        return f"`{value['const']}`"
    if "minimum" in value and "maximum" in value:
        return f"{value['minimum']:,} to {value['maximum']:,}"
    if value.get("type") == "array":
        return f"list of {value.get('minItems', 0)} to {value['maxItems']} items"
    if "oneOf" in value or value.get("type") == "object":
        return "object"
    return "`true` or `false`" if value.get("type") == "boolean" else "string"


def render_cowboy_errors() -> str:
    rows = []
    for code, kind in sorted(error_classes().items()):
        meaning = inspect.cleandoc(kind.__doc__ or "").split("\n\n", maxsplit=1)[0]
        if kind is CorralError:
            meaning = "An internal error."
        rows.append([f"`{code}`", str(exit_code(kind)), " ".join(meaning.split())])
    return table(["code", "exit status", "meaning"], rows)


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
    kinds = [[f"`{kind}`", meaning] for kind, meaning in gauges.KINDS.items()]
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
    by_state = {}
    for reason, text in NOTICES.items():
        line = f"- `{reason.value}`: {ADVICE.sub('', text)}\n"
        by_state.setdefault(TERMINAL_STATE_OF[reason].value, []).append(line)
    return "\n".join(f"## `{state}`\n\n{''.join(lines)}" for state, lines in by_state.items())


def render_chat_commands() -> str:
    agents = {1: "coding agents", 2: "coding and chat agents", 3: "every agent"}
    rows = []
    for command in chat_commands.COMMANDS:
        usage = command.format_usage()
        others = [f"`{one}`" for one in command.spellings if f"`{one}" not in usage]
        effect = f"{command.help[0].upper()}{command.help[1:]}."
        rows.append([", ".join([usage, *others]), effect, agents[len(command.agents)]])
    return table(["Command", "Effect", "For"], rows)


def render_tamq_limits() -> str:
    rows = [
        ("a line, its newline included", f"{frames.FRAME_MAX_BYTES:,} bytes"),
        ("body", f"{frames.BODY_MAX_BYTES:,} bytes of UTF-8, at least one"),
        ("metadata", f"{frames.METADATA_MAX_BYTES:,} bytes of compact JSON"),
        (
            "`client_id`, `idempotency_key`, `correlation_id`, `endpoint_id`, `profile`, `actor`",
            f"{frames.ID_MAX_BYTES} bytes",
        ),
        ("names of repositories", f"{frames.REPO_MAX_BYTES} bytes"),
        ("`provenance`", f"{requests.PROVENANCE_MAX_BYTES} bytes"),
        ("`label`", f"{requests.LABEL_MAX_BYTES} bytes"),
        ("`why`", f"{requests.WHY_MAX_BYTES} bytes"),
        ("repositories of a session", str(requests.REPOS_MAX)),
        ("`terminal`", f"{requests.TERMINAL_MAX_BYTES:,} bytes of compact JSON"),
        ("a page", f"{requests.PAGE_MAX} messages, {requests.PAGE_DEFAULT} by default"),
        ("live sessions", str(endpoints.ENDPOINTS_MAX)),
        ("attempts", f"{domain.ATTEMPTS_MIN} to {domain.ATTEMPTS_MAX}"),
        ("connections", f"{server.CONNECTIONS_MAX:,} (a setting)"),
        ("read timeout", f"{server.READ_TIMEOUT_S:g} s (a setting)"),
    ]
    return table(["item", "limit"], [list(row) for row in rows])


def render_tamq_states() -> str:
    lines = (domain.__doc__ or "").splitlines()
    return "\n".join(line for line in lines if line.startswith("|")) + "\n"


def render_tamq_errors() -> str:
    rows = [
        [
            f"`{code}`",
            "yes" if kind.retryable else "no",
            str(kind.exit_code),
            " ".join(inspect.cleandoc(kind.__doc__ or "").split()),
        ]
        for code, kind in sorted(CODES.items())
    ]
    return table(["code", "retryable", "exit status", "meaning"], rows)


def render_faults() -> str:
    def quote(codes):
        return ", ".join(f"`{code}`" for code in sorted(codes))

    groups = {}
    for kind, codes in fault_kinds.CODES.items():
        alert = "If it lasts." if kind.must_last else "At once."
        if kind.reason:
            alert = "No."
        groups.setdefault((alert, quote(kind.instead)), []).extend(codes.split())
    rows = [[quote(codes), alert, instead] for (alert, instead), codes in groups.items()]
    return table(["codes", "alert", "reported instead"], rows)


PARTS = {
    "bridge-agents": lambda: render_settings(AgentSettings),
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
    "gateway-metrics": render_gateway_metrics,
    "gateway-settings": lambda: render_settings(
        GatewaySettings, "GATEWAY", RedisSettings.model_fields
    ),
    "metrics": render_cowboy_metrics,
    "settings": lambda: render_settings(CowboySettings, "COWBOY"),
    "sources": render_sources,
    "tamq-commands": lambda: render_commands("tamq"),
    "tamq-errors": render_tamq_errors,
    "tamq-limits": render_tamq_limits,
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
