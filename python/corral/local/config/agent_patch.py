"""Apply edits to the table of an agent that runs here."""

from pathlib import Path
from typing import Final

from corral.core.errors import UsageError
from corral.local.config import agents, expanded_presets, unattended
from corral.local.config.edits import Edit, Patch, Target
from corral.local.config.paths import locate_command
from corral.local.config.toml_text import Tables, omit, pick
from corral.local.stack.agent_settings import ISOLATION_KEYS, SANDBOX_KEYS, SANDBOX_LISTS
from corral.local.stack.findings import note, warn
from corral.local.stack.own_agent import runs_chat_script, set_system_prompt

_SWITCHES: Final = ("sandbox", "sandbox_instructions", "isolate")
# One error names all of these. Any other flag for ACP agents is named alone.
_ACP_FLAGS: Final = (
    "--permissions, --mode, --auto-continue, --allow-always, --allow-mode, --background-timeout, "
    "--mcp-config, --shared-memory"
)


def patch_program(table: Tables, name: str, patch: Patch) -> Tables:
    """Return the table with the edits' program, if they name one, and with its old sandbox."""
    program = patch.read(Target.PROGRAM)
    if program:
        if patch.unattended:
            table = unattended.drop_reviewed_mode(table)
        table = _replace_program(table, program, name, patch)
    old = patch.recall_agent(name)
    if table and agents.has_sandbox(old) and (program or not agents.has_sandbox(table)):
        table = table | {key: old[key] for key in SANDBOX_KEYS if key in old}
        changes = patch.read(Target.AGENT)
        if "sandbox" not in changes and not changes.get("isolate"):
            patch.report(note("the agent keeps its sandbox; --no-sandbox ends it"))
    return table


def _replace_program(table: Tables, program: Tables, name: str, patch: Patch) -> Tables:
    if not _has_program(table, program, patch.folder):
        table = expanded_presets.fold_copy(table)
    if _has_program(table, program, patch.folder):
        return table
    table = program | omit(table, (*agents.PROGRAM_NAMING_KEYS, "url"))
    invalid = agents.list_inapplicable_keys(table)
    table = patch.leave_out(table, invalid, name, "cannot apply to the new program")
    if not patch.amends or "working_directory" not in table:
        table["working_directory"] = str(Path.cwd())
    return table


def _has_program(table: Tables, program: Tables, folder: Path) -> bool:
    current = table | {"command": locate_command(table.get("command", []), folder)}
    return all(current.get(key) == value for key, value in program.items())


def patch_settings(table: Tables, name: str, patch: Patch) -> Tables:
    """Return the table with the other edits. Raises `UsageError` if one does not apply to it."""
    for edit in patch.select(Target.AGENT):
        _check_kind(table, edit)
    is_trial = patch.file.generated and not patch.amends  # flags replace what the last start had
    changes = omit(patch.read(Target.AGENT), _SWITCHES)
    if "system" in changes and "model_url" not in table:
        changes["command"] = set_system_prompt(table["command"], changes.pop("system"))
    if not is_trial:
        for key in changes.keys() & {"projects", "mcp_servers"}:
            changes[key] = _merge_members(table.get(key, {}), changes[key])
    # Edits that name their project come first, because they may give it a token.
    for edit in sorted(patch.select(Target.PROJECT), key=lambda edit: not edit.parents):
        changes["projects"] = _patch_projects((table | changes).get("projects", {}), edit)
    changes |= _choose_switches(table, patch)
    if patch.unattended:
        changes |= unattended.choose_settings(table | changes)

    table = table | changes
    if is_trial and table.get("sandbox") is False:
        table = omit(table, SANDBOX_KEYS)
    if is_trial and table.get("isolate") is False:
        table = omit(table, ISOLATION_KEYS)
    if changes.get("system") == "":
        del table["system"]
    _note_inherited_keys(omit(table, changes), name, patch)
    return table


def _check_kind(table: Tables, edit: Edit) -> None:
    """Refuse a flag whose setting this kind of agent lacks. The sandbox has rules of its own."""
    is_chat = "model_url" in table or runs_chat_script(table.get("command", ()))
    if edit.key == "system" and not is_chat:
        raise UsageError("--system needs --model-url and --model")
    kinds = agents.list_kinds(edit.key)
    if agents.read_kind(table) in kinds or edit.key in SANDBOX_KEYS:
        return
    if edit.key in ("env", "env_files"):
        raise UsageError("--env and --env-file need an agent", hint="add: -- COMMAND")
    if kinds != ["acp"]:
        raise UsageError(f"{edit.flag} needs an agent", hint="add: -- COMMAND")
    subject = edit.flag
    if subject in _ACP_FLAGS.split(", ") or edit.key in ("projects", "default_project"):
        subject = f"each of {_ACP_FLAGS} and the project options"
    raise UsageError(f"{subject} needs --acp or --preset")


def _merge_members(old: Tables, new: Tables) -> Tables:
    """An MCP server with another address or program does not get the old one's secrets."""
    merged = dict(old)
    for name, member in new.items():
        before = old.get(name, {})
        is_same = all(before.get(key) == member.get(key) for key in ("url", "command"))
        merged[name] = before | member if is_same else member
    return merged


def _patch_projects(projects: Tables, edit: Edit) -> Tables:
    names = edit.parents or [name for name in projects if projects[name].get("token_env")]
    if not names:
        hint = "add --project-token NAME=VARIABLE"
        raise UsageError(f"{edit.flag} needs a project with a token", hint=hint)
    patched = dict(projects)
    for name in names:
        if name not in projects:
            hint = f"add --project {name}=PATH"
            raise UsageError(f"{edit.flag}: there is no project {name!r}", hint=hint)
        patched[name] = projects[name] | {edit.key: edit.value}
    return patched


def _choose_switches(table: Tables, patch: Patch) -> Tables:
    """Return the keys that --sandbox, --isolate, --sandbox-instructions and their negations set."""
    changes = patch.read(Target.AGENT)
    wanted = changes.get("sandbox")
    isolate = _choose_isolation(table, patch)
    if wanted is None and (isolate or (isolate is False and table.get("isolate"))):
        wanted = True  # --no-isolate keeps the sandbox
    has_paths = patch.finds_tools or pick(changes, SANDBOX_LISTS)
    if (wanted or has_paths) and not agents.runs_here(table):
        raise UsageError(
            "a sandbox needs an agent that Corral starts",
            hint="add --preset, --model-url or -- COMMAND; it cannot confine an --a2a server",
        )
    is_confined = agents.has_sandbox(table) if wanted is None else wanted
    if has_paths and not is_confined:
        raise UsageError(
            "--sandbox-tools, --sandbox-readable and --sandbox-writable need --sandbox"
        )
    instructions = changes.get("sandbox_instructions")
    if instructions and not is_confined:
        raise UsageError("--sandbox-instructions needs --sandbox")
    switches = {"sandbox": wanted, "sandbox_instructions": instructions, "isolate": isolate}
    # A --no-… flag needs no key, unless the table already has one.
    present = {*table, "sandbox"} if table.get("isolate") else set(table)
    return {key: on for key, on in switches.items() if on or (on is False and key in present)}


def _choose_isolation(table: Tables, patch: Patch) -> bool | None:
    changes = patch.read(Target.AGENT)
    wanted: bool | None = changes.get("isolate")
    if changes.get("sandbox") is False:
        if wanted:
            raise UsageError("--isolate cannot be combined with --no-sandbox")
        wanted = False
    if patch.unattended and not wanted:
        if False in (wanted, table.get("isolate"), (table | changes).get("sandbox")):
            hint = "pass --isolate, and neither --no-isolate nor --no-sandbox"
            raise UsageError("--unattended needs isolation, which is turned off", hint=hint)
        wanted = True
    is_isolated = table.get("isolate") if wanted is None else wanted
    for edit in patch.select(Target.AGENT):
        if edit.key in ISOLATION_KEYS and edit.key not in _SWITCHES and not is_isolated:
            raise UsageError(f"{edit.flag} needs --isolate")
    return wanted


def _note_inherited_keys(unchanged: Tables, name: str, patch: Patch) -> None:
    """Tell the user which saved keys a new program inherits."""
    program = patch.read(Target.PROGRAM)
    expected = {*program, *SANDBOX_KEYS, *agents.BRIDGE_KEYS}
    if unchanged.get("working_directory") == str(Path.cwd()):
        expected.add("working_directory")
    if program and (kept := omit(unchanged, expected)):
        patch.report(note(f"agents.{name} keeps {', '.join(kept)} from {patch.file.path}"))


def warn_of_other_agents(tables: Tables, name: str, patch: Patch) -> None:
    """--sandbox and --isolate confine only the agent `name`."""
    changes = patch.read(Target.AGENT)
    for other, table in tables.get("agents", {}).items():
        if changes.get("isolate") and not table.get("isolate"):
            patch.report(warn(f"--isolate applies to {name}; the agent {other} is not isolated"))
        elif changes.get("sandbox") and not agents.has_sandbox(table):
            patch.report(warn(f"--sandbox applies to {name}; the agent {other} has no sandbox"))
