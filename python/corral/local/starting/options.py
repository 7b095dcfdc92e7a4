"""Turn the command line of `corral up` into a checked configuration: read, patch and check."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from corral.core.errors import UsageError
from corral.local import terminal
from corral.local.config import accounts, check, last_start
from corral.local.config.configuration import Configuration, configure
from corral.local.config.description import is_agents_only, needs_bridge
from corral.local.config.edited import check_edited
from corral.local.config.edits import Edit, Patch, Target
from corral.local.config.patch import apply_patch
from corral.local.config.read import ConfigFile, read_flag_lists
from corral.local.config.toml_text import Tables
from corral.local.locating.lookup import Purpose, find_deployment, find_service
from corral.local.locating.own_path import list_writable
from corral.local.notes import print_warning
from corral.local.servers import folder_names
from corral.local.stack import location, unit_file
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.own_agent import OwnAgent
from corral.local.starting.flags import CommandLine, Options
from corral.local.starting.reporting import print_finding, report_checks


@dataclass(frozen=True, kw_only=True)
class Invocation(Options):
    """A command's options, and what they come to in its deployment."""

    configuration: Configuration
    edits: Sequence[Edit]
    consents: Sequence[str]  # the accounts whose cross-signing keys may be replaced
    only_adds: bool  # --add, without a new program or server

    @property
    def dir(self) -> Path:
        return self.configuration.directory

    @property
    def own(self) -> OwnAgent | None:
        return self.configuration.description.agents.get(AGENT_NAME)


def parse(
    argv: Sequence[str], *, check_agents: bool = True, command_name: str = "up"
) -> Invocation:
    """Raises `SystemExit` after help or a mistake in the flags' form, and else `CorralError`."""
    line = CommandLine(argv, command_name)
    given = line.options
    purpose = Purpose.CHECK if given.check else Purpose.START
    if command_name == "service install":
        purpose = Purpose.INSTALL
    file = _read_given_file(given)
    only_adds = given.add and not line.find_named_agent()
    directory = _find_directory(given, file, purpose, only_adds=only_adds)

    is_unattended = check_agents and given.service and not (given.check or given.save)
    file = file or ConfigFile.find(directory, may_use_copy=is_unattended)
    if file.loss:
        print_warning(file.loss)
    given = _choose_parts(line, file, directory)
    line.check_bridge_flags(has_bridge=given.bridge)
    _check_folder_name(given, file, directory)

    patch = _build_patch(line.read_edits(), given, file, directory, purpose)
    patched = apply_patch(patch)
    if patched.kept_variables:  # the checks and the agents read them from the environment
        unit_file.recall_variables(directory, patched.kept_variables)
    configuration = configure(patch, patched)
    named = line.find_named_agent()
    consents = _list_consents(given, configuration.description.accounts, named)
    _check_conflicts(line, configuration)

    if given.check or command_name != "up":  # a start finds these mistakes itself
        check_edited(directory)
    if given.check and directory == find_service():
        unit_file.recall_variables(directory, configuration.variable_names)
    if check_agents:
        changes = patch.read(Target.AGENT)
        runnable = check.drop_missing_variables(configuration, changes, print_finding)
        configuration = report_checks(
            runnable, only_warn=is_unattended, names_agent=bool(named), explains_all=given.check
        )
    _report_paths(configuration)
    return Invocation(
        **vars(given),
        configuration=configuration,
        edits=patch.edits,
        consents=consents,
        only_adds=only_adds,
    )


def _read_given_file(given: Options) -> ConfigFile | None:
    if given.config is None:
        return None
    path = given.config.parent.resolve() / given.config.name
    return ConfigFile.read(path, may_be_missing=given.save)


def _find_directory(
    given: Options, file: ConfigFile | None, purpose: Purpose, *, only_adds: bool
) -> Path:
    """Return the deployment's directory. `--print-dir` prints it and exits."""
    named = given.named_dir
    if only_adds and purpose is Purpose.INSTALL and not (named or given.config):
        named = find_service()  # from any directory, because no agent moves there
    kind = _choose_kind(given, file.tables if file else {})
    directory = find_deployment(named, purpose, kind=kind, config=given.config)
    if given.print_dir:
        print(directory)
        raise SystemExit(0)
    location.check_restored(directory)
    return directory


def _choose_kind(given: Options, tables: Tables) -> str | None:
    """Return the kind of deployment that the flags and the `--config` file ask for, if any."""
    if given.agents_only or is_agents_only(tables):
        return location.AGENTS
    if given.account or accounts.list_accounts(tables):
        return location.ACCOUNT
    if given.bridge or needs_bridge(tables):
        return location.BRIDGE
    return location.UP if given.is_plain else None


def _choose_parts(line: CommandLine, file: ConfigFile, directory: Path) -> Options:
    """Set `agents_only` or `bridge` if the deployment has it, and refuse flags that conflict."""
    given = line.options
    if given.agents_only or is_agents_only(file.tables):
        if given.bridge or given.synapse_database or given.is_plain:
            line.refuse(
                "an --agents-only deployment takes no Matrix option, PROCESS, --agent or --server"
            )
        return replace(given, agents_only=True)
    if needs_bridge(file.written) or accounts.list_accounts(file.tables):
        given = replace(given, bridge=True)
    if not given.is_plain and location.has_only_bridge(directory):
        given = replace(given, bridge=True)
    if given.bridge and given.is_plain:
        line.refuse("PROCESS, --agent and --server cannot be combined with --bridge or --account")
    return given


def _check_folder_name(given: Options, file: ConfigFile, directory: Path) -> None:
    """The servers check it too, but only after files have been written or a service installed."""
    folder_names.check_text(directory)
    if given.bridge:
        folder_names.check_for_postgres(directory)
    if given.bridge and not (given.account or accounts.list_accounts(file.tables)):
        folder_names.check_for_synapse(directory)
    if ":" in str(directory):
        problem = f"{directory} has a colon, so agents will not find `cowboy post` on their PATH"
        print_warning(f"{problem}; --dir chooses another place")


def _build_patch(
    edits: Sequence[Edit], given: Options, file: ConfigFile, directory: Path, purpose: Purpose
) -> Patch:
    amends = given.save or purpose is Purpose.INSTALL
    imported = {}
    if file.generated:  # it holds only the last trial, unless it is the service's
        amends = directory == find_service()
        has_program = any(edit.target is Target.PROGRAM for edit in edits)
        imported = last_start.import_tables(
            directory,
            file.tables,
            print_finding,
            with_agent=not has_program,
            with_bridge=given.bridge,
        )
    may_ask = amends and purpose is Purpose.INSTALL and not given.check  # a start never waits
    return Patch(
        edits=edits,
        report=print_finding,
        directory=directory,
        file=file,
        imported=imported,
        recorded=read_flag_lists(file.path, directory) if edits else {},
        saved_variables=unit_file.read_variables(directory) if amends else {},
        writable=list_writable([directory]),
        bridge=given.bridge,
        agents_only=given.agents_only,
        unattended=given.unattended,
        finds_tools=given.sandbox_tools,
        adds=given.add,
        amends=amends,
        ask=partial(_ask, file.path) if may_ask and terminal.has_terminal() else None,
    )


def _ask(path: Path, question: str) -> bool | None:
    """Return None if there is no clear answer."""
    try:
        return terminal.ask_yes_or_no(f"{question} [y/N] ")
    except KeyboardInterrupt:
        raise UsageError(f"interrupted; {path} is unchanged") from None


def _list_consents(given: Options, accounts: dict[str, str], agent: str) -> list[str]:
    """Return the accounts that `--replace-cross-signing` names.

    Alone, it means the account of `agent`, or else the first one.
    """
    if given.replace_cross_signing and not accounts:
        raise UsageError("--replace-cross-signing needs --account")
    consents = []
    for named in given.replace_cross_signing:
        user_id = named or given.account or accounts.get(agent) or next(iter(accounts.values()))
        if user_id not in accounts.values():
            raise UsageError(
                f"--replace-cross-signing: no agent has the account {user_id}",
                hint=f"name one of {', '.join(accounts.values())}",
            )
        consents.append(user_id)
    return consents


def _check_conflicts(line: CommandLine, configuration: Configuration) -> None:
    given = line.options
    described = configuration.description
    if given.take_over and not described.accounts:
        line.refuse("--take-over needs --account")
    if given.take_over and given.service:
        line.refuse("--take-over with --service would repeat at each restart; use it once without")
    if described.agents and given.agent != AGENT_NAME:
        line.refuse(f"your own agent runs as {next(iter(described.agents))}; leave out --agent")


def _report_paths(configuration: Configuration) -> None:
    for finding in check.check_paths(configuration):
        print_finding(finding)
    agents = configuration.description.agents.values()
    for directory in {agent.directory for agent in agents if not agent.sandbox}:
        location.warn_if_inside(configuration.directory, directory)
