"""Isolate the runs of a NixOS host's runner.

Everybody could write the unit's home, which has the clones and may be a person's. So it stays
where it is and becomes nobody's home. Each conversation copies its own session out of it.
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from corral.core import files, logs
from corral.core.errors import ConfigError
from corral.core.wire.chats import derive_channel
from corral.runner.environment import Inheritance
from corral.runner.network.hosts import parse_entries, parse_url
from corral.runner.network.plan import ForgePlan, NetworkPlan
from corral.runner.network.spec import LOOPBACK
from corral.runner.planning import mounts, owners
from corral.runner.planning.forges import add_forges
from corral.runner.planning.host_facts import HostFacts
from corral.runner.planning.mounts import Runner
from corral.runner.planning.networks import close_network
from corral.runner.protocol.late import POST_KEY_FILE
from corral.runner.protocol.names import PEOPLE_SUFFIX, REPLY_FOLDER
from corral.runner.sandbox.confinement import (
    COMMON_PARTS,
    HomesPlan,
    Sandbox,
    SandboxPlan,
)
from corral.runner.sandbox.copies import read_if_possible
from corral.runner.sandbox.layout import is_within
from corral.runner.storage.directories import make_private

_SAY_CHANNEL: Final = derive_channel("corral-say", "say")  # of root's `corral say`

_log = logs.get("cowboy.runner")


def isolate_runs(
    agent: str,
    facts: HostFacts,
    runners: Sequence[Runner],
    unit: Inheritance,
    *,
    channels: Path,
    runtime: Path,
) -> Inheritance:
    """Plan the sandbox, and create what is missing of its folders. Raises `CorralError`.

    `runtime` is the daemon's directory.
    """
    home = facts.locate_home(agent)
    work = home.with_suffix(".work")
    credentials = Path(unit.given.get("CREDENTIALS_DIRECTORY", "/run/credentials"))
    named = [runner.get("working_directory") for runner in runners]
    plan = SandboxPlan(
        home=home,
        user_home=Path.home(),
        trusts_user_home=False,
        readable=facts.readable,
        writable=facts.writable,
        workplaces=tuple(Path(folder) for folder in dict.fromkeys(named) if folder),
        hidden=(home.parent, channels, credentials, *facts.hidden),
    )
    plan = mounts.add_runners(plan, runners, _warn)
    token_files = {variable: credentials / name for variable, name in facts.tokens.items()}
    _check_paths(plan, [home.parent, channels, *token_files.values()])
    shown = [credentials / name for name in facts.credentials]
    plan = replace(
        plan,
        readable=(*plan.readable, *shown, runtime / REPLY_FOLDER),
        workplaces=(*plan.workplaces, work) if any(named) else (work, *plan.workplaces),
    )
    tokens = _read_tokens(token_files, plan)
    try:
        plan = replace(plan, homes=_prepare_homes(plan, facts, runners, runtime))
        make_private(work)
    except OSError as error:
        raise ConfigError(f"isolate: cannot create the homes: {error}") from None
    plan = add_forges(plan, _merge_projects(runners), [Sandbox(plan)])
    if plan.forges:
        forges = {name: _check_forge(name, forge, facts) for name, forge in plan.forges.items()}
        plan = replace(plan, forges=forges)
    # An API whose key the proxy knows is closed again. The others get a plain relay.
    apis = [f"{LOOPBACK}:{port}" for port in facts.api_ports]
    network = NetworkPlan(
        records=home,
        hosts=(*facts.allowed_hosts, *apis),
        may_ask=bool(facts.askable_hosts),
        askable=facts.askable_hosts,
    )
    plan = close_network(plan, network, runners, unit.given)
    return replace(unit, given={**unit.given, **tokens}, directory=work, sandbox=Sandbox(plan))


def _check_forge(project: str, forge: ForgePlan, facts: HostFacts) -> ForgePlan:
    """Withhold the token unless its server is the project's own forge or an allowed host.

    Without a `forge_url`, the project's remote names the server, and somebody may have planted
    that. The host's proxy would not stop it: it also admits storage that anybody can rent.
    """
    if forge.problem:
        return forge
    host = parse_url(forge.url)
    trusted = parse_entries([facts.forges.get(project, ""), *facts.allowed_hosts])
    if host and host.is_covered(trusted):
        return forge
    problem = f"its remote leads to {forge.url}; if the token belongs there, set forge_url"
    return ForgePlan(variable=forge.variable, problem=problem)


def _check_paths(plan: SandboxPlan, private: Sequence[Path]) -> None:
    private = [Path(os.path.realpath(path)) for path in private]
    for path in (*plan.readable, *plan.writable, *plan.workplaces):
        real = Path(os.path.realpath(path))
        overlaps = is_within(real, private) or any(one.is_relative_to(real) for one in private)
        if overlaps or mounts.name_exposed(real):
            raise ConfigError(
                f"isolate: {path} would show a home, a token or other processes in the sandbox",
                hint="name only what the agent needs; without a working_directory, each "
                "conversation has its own",
            )


def _read_tokens(token_files: Mapping[str, Path], plan: SandboxPlan) -> dict[str, str]:
    """The modules compare only paths, and so miss a link or a copy."""
    tokens = {}
    for variable, file in token_files.items():
        token = (read_if_possible(file) or b"").strip()  # the runner reports an empty one
        for path in filter(os.path.isfile, (*plan.readable, *plan.writable)):
            is_small = path.stat().st_size <= files.FILE_MAX_BYTES
            if token and is_small and token in (read_if_possible(path) or b""):
                problem = f"the agent could read the token {file.name} in {path}"
                raise ConfigError(f"isolate: {problem}", hint="do not give it that file")
        tokens[variable] = files.decode(token, "replace")
    return tokens


def _prepare_homes(
    plan: SandboxPlan, facts: HostFacts, runners: Sequence[Runner], runtime: Path
) -> HomesPlan:
    folder = plan.home.with_suffix(PEOPLE_SUFFIX)
    stored = owners.read_record(folder)
    homes = HomesPlan(
        folder=folder,
        owner=stored.owner if stored and stored.owner else facts.owner,
        client=facts.client,
        owner_channels=(_SAY_CHANNEL,),
        earlier=(plan.user_home,),
        scripts=owners.find_scripts(runners, plan.workplaces[0]),
        post_key=runtime / POST_KEY_FILE,
    )
    for path in (plan.home, *(homes.common / part for part in COMMON_PARTS)):
        make_private(path)
    if stored is None:
        _warn(f"logins and files stay in {plan.user_home}; only the presets' sessions carry over")
    if homes.owner != facts.owner:
        _warn(f"{homes.owner} still owns {plan.home}, as {folder / owners.RECORD_FILE} says")
    record = owners.Record(homes.owner, was_shared=False, was_unconfined=True)
    if record != stored:
        owners.write_record(folder, record)
    return homes


def _merge_projects(runners: Sequence[Runner]) -> dict[str, Mapping[str, Any]]:
    """A token belongs to a project's name, in all sources."""
    projects: dict[str, Mapping[str, Any]] = {}
    for runner in runners:
        for name, project in runner.get("projects", {}).items():
            first = projects.setdefault(name, project)
            if first != project and (first.get("token_env") or project.get("token_env")):
                problem = "has a token, and differs between the agent's sources"
                raise ConfigError(f"projects.{name}: {problem}", hint="give each its own name")
    return projects


def _warn(text: str) -> None:
    _log.warning("isolation_notice", why=text)
