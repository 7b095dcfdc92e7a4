"""The list of a rehearsal's checks, and the loop that runs them."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from corral.runner.checks.outcomes import CheckState
from corral.runner.forge.setup.remotes import leads_to_forge
from corral.runner.network.hosts import Host, parse_entries
from corral.runner.rehearsal import git_checks
from corral.runner.rehearsal.causes import find_causes, find_check_causes
from corral.runner.rehearsal.results import Need, Remedy, Result
from corral.runner.rehearsal.stage import Setup, Stage, open_stage
from corral.runner.replies.outcome import AgentError
from corral.runner.vendors.registry import find_command_vendor

HOSTS_MAX: Final = 10  # for each check
# Bubblewrap is the sandbox's first process, so this finds it wherever it is installed.
_NEST: Final = """bwrap=$(command -v bwrap || echo /proc/1/exe)
"$bwrap" --unshare-user --unshare-net --ro-bind / / /bin/sh -c :"""

Check = Callable[[Stage], Awaitable[Result | None]]  # None if it does not apply


@dataclass
class Report:
    results: list[Result] = field(default_factory=list)
    refused: list[Host] = field(default_factory=list)
    unsaved_check: str = ""  # the command, if it has passed and is not the project's check


async def check_script(stage: Stage) -> Result | None:
    name = "environment script"
    if stage.script.problem:
        need = Need(f"{stage.workplace.script} {stage.script.problem}.")
        return Result(name, False, [need, *await find_causes(stage, stage.shell.output)])
    if names := ", ".join(stage.script.withheld):
        text = f"Commands lack its changes to {names}, which could redirect the agent's model."
        return Result(name, True, [Need(text)])
    return Result(name, True) if stage.workplace.script else None


async def check_nesting(stage: Stage) -> Result | None:
    vendor = find_command_vendor(stage.setup.plan.command)
    if not vendor.has_own_sandbox:
        return None
    name = f"{vendor.keyword.capitalize()}'s own sandbox"
    status, _ = await stage.shell.run(_NEST)
    if status:
        text = (
            "This system forbids a sandbox inside another, so the agent's ordinary commands fail. "
            "Do not run it as root, and allow nested user namespaces: docs/how-to/sandbox.md#ubuntu"
        )
        return Result(name, False, [Need(text)])
    return Result(name, True)


async def find_commit_to_check(stage: Stage) -> str:
    """Return the clone's commit, or nothing if Corral could run no check."""
    if stage.setup.sandbox.network is None or stage.script.problem:
        return ""
    return await stage.shell.ask("git rev-parse --quiet --verify HEAD")


async def check_command(stage: Stage) -> Result:
    """Run it as a check. Where Corral could run none, run it as the agent would."""
    name = stage.setup.check
    if commit := await find_commit_to_check(stage):
        result, output = await stage.run_as_check(commit)
        if result.state is CheckState.NOT_RUN:
            needs = [Need(f"It has no result: {result.reason}.")]
            return Result(name, False, needs + await find_check_causes(stage, output))
        if result.state is CheckState.FAILED:
            return Result(
                f"{name} ({result.reason})", False, await find_check_causes(stage, output)
            )
    else:
        status, output = await stage.run_in_clone()
        if status:
            return Result(f"{name} (exit status {status})", False, await find_causes(stage, output))
    stage.has_command_passed = not stage.script.problem
    return Result(name, True)


CHECKS: Final[Sequence[Check]] = (
    check_script,  # first, while the output and the refusals are its own
    check_nesting,
    check_command,
    git_checks.check_identity,
    git_checks.check_commit,
    git_checks.check_signing,
    git_checks.check_token,
    git_checks.check_fork,
    git_checks.check_remotes,
    git_checks.check_push,
    git_checks.check_lfs,
    git_checks.check_submodules,
)


async def run_checks(setup: Setup, show: Callable[[bytes], None]) -> Report:
    """Run all checks in a new clone, also after a failure. Raises `CorralError` and `OSError`."""
    report = Report()
    try:
        async with open_stage(setup, show) as stage:
            needs = [Need(stage.description)] if stage.description else []
            report.results.append(Result("clone", True, needs))
            for check in CHECKS:
                if result := await check(stage):
                    refused = stage.take_refusals()
                    hosts = [_explain_refusal(setup, host) for host in refused[:HOSTS_MAX]]
                    report.results.append(result._replace(needs=[*result.needs, *hosts]))
                    report.refused.extend(refused)
            if stage.has_command_passed and setup.check != setup.saved_check:
                report.unsaved_check = setup.check
    except AgentError as error:
        report.results.append(Result("clone", False, [Need(error.diagnosis.strip())]))
    except ConnectionError:
        report.results.append(Result("sandbox", False, [Need("It ended before the last check.")]))
    return report


def _explain_refusal(setup: Setup, host: Host) -> Need:
    network = setup.sandbox.network
    if network and host.is_listed(parse_entries(network.closed)):
        return Need(f"The proxy refused {host}, which stays closed while the key is hidden.")
    text = f"The proxy refused {host}."
    route = setup.plan.forges.get(setup.project)
    if route and leads_to_forge(host, route["url"]):
        text += " If you allow it, the agent can copy the project to any account there."
    return Need(text, Remedy.HOST, str(host))
