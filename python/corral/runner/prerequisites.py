"""Find the folders, programs, projects and secret files that an agent needs and lacks.

The runner checks them, because only it has the agent's user, PATH and view of the file system.
"""

import os
import shutil
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from corral.core import files
from corral.core.diagnosis.findings import Finding, fault, warning
from corral.core.errors import ConfigError, CorralError
from corral.core.system.mounts import is_usable_folder
from corral.core.text import storable
from corral.runner.acp.tools import mcp
from corral.runner.adapter_versions import check_adapter, check_retries
from corral.runner.environment import Inheritance
from corral.runner.network.plan import NetworkPlan
from corral.runner.projects.rights import find_denial
from corral.runner.protocol.plan import AcpPlan, ExecPlan, Plan, build_search_path
from corral.runner.spending import countable

ACCESS_HINT = "check its owner, group, mode and mount, and those of the directories above it"


def find_missing(plans: Iterable[Plan], inheritance: Inheritance) -> list[Finding]:
    """Return one fault for each missing thing, however many sources need it."""
    try:
        inheritance.reload()
    except CorralError as error:  # without its variables, the agent's PATH is unknown too
        hint = "supply the file or variable; only a variable needs a restart"
        return [_describe_fault("variables", error.message, hint)]
    findings = list(_check_tokens(inheritance))
    try:
        if inheritance.sandbox:
            inheritance.sandbox.check()
    except CorralError as error:
        findings.append(_describe_fault("sandbox", error.message, error.hint))
    for plan in plans:
        if isinstance(plan, ExecPlan | AcpPlan):
            findings += _check_folder_and_programs(plan, inheritance.directory)
            findings += _check_isolation(plan, inheritance)
        if isinstance(plan, AcpPlan):
            findings += _check_projects_and_secrets(plan)
    return list(dict.fromkeys(findings))


def find_outdated(plans: Iterable[Plan], inheritance: Inheritance) -> list[Finding]:
    """Return one warning for each adapter or Node.js that is too old, or cannot be retried."""
    findings: list[Finding] = []
    for plan in plans:
        if isinstance(plan, AcpPlan):
            search_path = build_search_path(plan, plan.working_directory)
            findings += check_adapter(plan.command, search_path, inheritance.sandbox)
            if plan.auto_continue:
                findings += check_retries(plan.command, search_path)
    return list(dict.fromkeys(findings))


def find_forks(inheritance: Inheritance) -> list[Finding]:
    """Return one warning for each project whose pull requests a person must open."""
    findings = []
    for name, forge in inheritance.forge_plans.items():
        if forge.followed:
            from corral.runner.forge.setup.remotes import FORK_HINT, describe_fork

            text = storable(describe_fork(forge.repository, forge.followed))
            findings.append(warning(f"base of {name}", "base_outside_fork", text, FORK_HINT))
    return findings


def refuse_exposed_tokens(plans: Iterable[Plan], inheritance: Inheritance) -> None:
    """Raise `ConfigError` if a project's token would stay among the agent's variables."""
    hidden = [forge.variable for forge in inheritance.forge_plans.values()]
    for plan in plans:
        projects = plan.projects if isinstance(plan, AcpPlan) else {}
        for name, project in projects.items():
            if project.get("token_env") not in (None, *hidden):
                hint = "set both in the corral.toml of `corral up`, or in the NixOS options"
                raise ConfigError(f"projects.{name}.token_env: needs isolate", hint=hint)


def refuse_uncounted_caps(plans: Iterable[Plan], inheritance: Inheritance) -> None:
    """Raise `ConfigError` for a cap without isolation.

    The other obstacles depend on variables, which can change. They are faults of `find_missing`.
    """
    if _find_network(inheritance) is not None:
        return
    for plan in plans:
        if isinstance(plan, ExecPlan | AcpPlan) and plan.task_cost_max:
            countable.check_cap(None, plan.command, plan.environment)


def list_uncounted(plans: Iterable[Plan], inheritance: Inheritance) -> list[str]:
    """Return why the default limits on spending do not apply to a coding or isolated agent."""
    network = _find_network(inheritance)
    obstacles = []
    for plan in plans:
        if not isinstance(plan, ExecPlan | AcpPlan):
            continue
        obstacle = countable.find_obstacle(network, plan.command, plan.environment)
        if obstacle and (network or isinstance(plan, AcpPlan)):
            obstacles.append(obstacle)
    return list(dict.fromkeys(obstacles))


def _find_network(inheritance: Inheritance) -> NetworkPlan | None:
    return inheritance.sandbox.plan.network if inheritance.sandbox else None


def is_repository(directory: Path) -> bool:
    is_bare = all(os.path.lexists(directory / name) for name in ("HEAD", "objects"))
    return is_bare or os.path.lexists(directory / ".git")


def find_project_problem(project: Mapping[str, str]) -> str | None:
    path = project["path"]
    if denial := find_denial(project):
        return f"{denial.path} {denial.problem} by the agent's user"
    if not os.path.isdir(path):  # noqa: PTH112  never raises
        return f"{path} is not a directory"
    if not is_usable_folder(path):
        return f"{path} is not mounted or not accessible"
    if project.get("checkout") != "shared" and not is_repository(Path(path)):
        return f"{path} is not a git repository"
    return None


def _check_folder_and_programs(plan: ExecPlan | AcpPlan, default: Path | None) -> Iterator[Finding]:
    folder = plan.working_directory if isinstance(plan, AcpPlan) else default
    if folder and not is_usable_folder(folder):
        text = f"the working directory {folder} is missing, not mounted or not accessible"
        yield _describe_fault("folder", text)
    search_path = build_search_path(plan, folder)
    for program in _list_programs(plan):
        if shutil.which(program, path=search_path) is None:
            problem = "is missing or not executable" if "/" in program else "is not on its PATH"
            # A whole command line, given as one word by mistake, may contain a secret.
            name = program.partition(" ")[0].partition("=")[0]
            shown = name if name == program else f"{name}…"
            yield _describe_fault(f"program {Path(name).name}", f"the program {shown} {problem}")


def _check_isolation(plan: ExecPlan | AcpPlan, inheritance: Inheritance) -> Iterator[Finding]:
    try:
        if inheritance.sandbox:
            inheritance.sandbox.isolate([], plan.command, plan.environment, None)
        if plan.task_cost_max:
            countable.check_cap(_find_network(inheritance), plan.command, plan.environment)
    except CorralError as error:
        yield _describe_fault("isolation", error.message, error.hint)


def _check_tokens(inheritance: Inheritance) -> Iterator[Finding]:
    for name in inheritance.forge_plans:
        if problem := inheritance.find_token_problem(name):
            yield _describe_fault(f"token of {name}", problem, "correct that, and restart")


def _list_programs(plan: ExecPlan | AcpPlan) -> Iterator[str]:
    yield plan.command[0]
    if plan.voice.command:
        yield plan.voice.command[0]
    if isinstance(plan, AcpPlan):
        yield from (server["command"] for server in plan.mcp_servers.values() if server["command"])
        if any(project["checkout"] == "clone" for project in plan.projects.values()):
            yield "git"


def _check_projects_and_secrets(plan: AcpPlan) -> Iterator[Finding]:
    for name, project in plan.projects.items():
        if problem := find_project_problem(project):
            hint = ACCESS_HINT if find_denial(project) else ""
            yield _describe_fault(f"project {name}", problem, hint)
    for path in mcp.list_secret_files(plan):
        try:
            files.read_secret(path)
        except CorralError as error:
            yield _describe_fault(f"secret {path.name}", error.message)


def _describe_fault(check: str, text: str, hint: str = "") -> Finding:
    hint = hint or "restore or mount it, and the agent continues; or change the setting and restart"
    return fault(storable(check), "prerequisite_missing", storable(text), hint)
