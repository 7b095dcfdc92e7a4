"""Import what earlier starts, of any release, left in a deployment's folder.

No other module takes a setting from a generated file.
"""

import os
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.errors import ConfigError
from corral.local.config.accounts import list_accounts
from corral.local.config.agents import PROGRAM_KEYS, describe_agent
from corral.local.config.description import AGENTS_ONLY, is_agents_only, needs_bridge
from corral.local.config.expanded_presets import find_preset, fold_preset, read_preset
from corral.local.config.toml_text import Tables, pick
from corral.local.servers import config_files
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.bridge import AGENT_NAME as ECHO
from corral.local.stack.findings import Report, note
from corral.local.stack.own_agent import FILE_NAME, SYSTEM_OPTION, Chat, OwnAgent
from corral.local.stack.unit_file import find_service

BRIDGE_FILE: Final = "bridge.json"
SYNAPSE_FILE: Final = "synapse/homeserver.json"


def import_agent(directory: Path, report: Report) -> OwnAgent | None:
    """Read `agent.json`, which a person or an earlier release may have changed or deleted."""
    path = directory / FILE_NAME
    if not os.access(path, os.F_OK):
        return None
    try:
        agent = OwnAgent(**files.read_config(path), chat=None)
        program = agent.runner["command"][0]
    except (TypeError, LookupError, files.FileError) as error:
        if isinstance(error, files.FileError) and not files.describe_loss(path):
            raise  # it names the mistake
        raise ConfigError(f"{path} is damaged", hint="delete it, or name an agent") from None
    if agent.runner.get("linked_files") == "offer":  # a preset, perhaps from before these settings
        preset = read_preset("claude")  # all presets agree on them
        for key in ("shared_memory", "turn_timeout_s", "approval_timeout_s"):
            agent.runner.setdefault(key, preset[key])
    if directory != find_service():  # where a start without flags is the rule
        report(note(f"using the saved agent {program!r}; delete {path} to reset it"))
    match agent.runner["command"]:  # earlier releases refuse a file with another key
        case [_, "-IS", _, "--url", url, "--model", model, *rest] if agent.is_chat:
            system = "".join(rest).removeprefix(SYSTEM_OPTION)
            if rest in ([], [SYSTEM_OPTION + system]):
                return agent.with_chat(Chat(url, model, system))
    return agent


def import_tables(
    directory: Path, generated: Tables, report: Report, *, with_agent: bool, with_bridge: bool
) -> Tables:
    """Return what a deployment with a `generated` file keeps: its agents and Synapse's database."""
    tables: Tables = {}
    if with_agent and (agent := import_agent(directory, report)):
        last = generated.get("agents", {}).get(AGENT_NAME, {})
        tables["agents"] = {AGENT_NAME: _choose_table(agent, last, directory)}
    if with_bridge:
        tables["bridge"] = {}
        if ECHO in config_files.read_last(directory / BRIDGE_FILE).get("agents", ()):
            tables["demo"] = True
        if find_synapse_database(directory) == "postgres":
            tables["synapse_database"] = "postgres"
    return tables


def _choose_table(agent: OwnAgent, generated: Tables, directory: Path) -> Tables:
    """`agent.json` has a preset's values of its time, so it counts only if it may be edited."""
    table = pick(generated, PROGRAM_KEYS)
    if table and config_files.is_generated(directory / FILE_NAME):
        return table
    table = describe_agent(agent)
    if (preset := find_preset(table)) and preset == generated.get("preset"):
        return fold_preset(table, preset)
    return table


def list_last_accounts(directory: Path) -> dict[str, str]:
    return list_accounts(config_files.read_last(directory / BRIDGE_FILE))


def check_folder(directory: Path, tables: Tables) -> None:
    """The ledger's rooms and waiting replies belong to one kind of homeserver."""
    has_accounts = bool(list_accounts(tables))
    hint = "its data is unchanged; choose another --dir"
    if is_agents_only(tables) and os.access(directory / BRIDGE_FILE, os.F_OK):
        raise ConfigError(f"{directory} holds a deployment with a bridge", hint=hint)
    has_own_gateway = os.access(directory / "gateway/gateway.json", os.F_OK)
    if has_own_gateway and needs_bridge(tables):
        raise ConfigError(f"{directory} holds a deployment with {AGENTS_ONLY}", hint=hint)
    marks = (SYNAPSE_FILE, "credentials")
    if has_accounts and any(os.access(directory / mark, os.F_OK) for mark in marks):
        raise ConfigError(f"{directory} holds a deployment without a Matrix account", hint=hint)
    if not has_accounts and (last := list_last_accounts(directory)):
        raise ConfigError(
            f"{directory} holds the deployment of {', '.join(last.values())}, "
            "and cannot run without an account",
            hint=hint,
        )


def find_synapse_database(directory: Path) -> str:
    database = config_files.read_last(directory / SYNAPSE_FILE).get("database", {})
    return "postgres" if database.get("name") == "psycopg2" else "sqlite"
