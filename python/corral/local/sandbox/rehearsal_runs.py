"""Run a rehearsal in a terminal and print its results, for any kind of deployment."""

import asyncio
import contextlib
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from corral.core.errors import UsageError
from corral.core.text import printable
from corral.local.desk.screen_filter import ScreenFilter
from corral.runner.protocol.plan import AcpPlan, Plan
from corral.runner.rehearsal.checks import Report, run_checks
from corral.runner.rehearsal.results import Need, Remedy, Result
from corral.runner.rehearsal.stage import Setup


def find_source(
    agent: str, plans: Mapping[str, Plan], project: str, file: Path
) -> tuple[str, AcpPlan]:
    """Return the first source that has the project. `file` has the settings."""
    known: dict[str, tuple[str, AcpPlan]] = {}
    for source, plan in plans.items():
        if isinstance(plan, AcpPlan):
            known = dict.fromkeys(plan.projects, (source, plan)) | known
    if project not in known:
        hint = f"its projects in {file}: {', '.join(known) or 'none'}"
        raise UsageError(f"{agent} has no project {project!r}", hint=hint)
    source, plan = known[project]
    if plan.projects[project]["checkout"] == "shared":
        path = plan.projects[project]["path"]
        hint = f"with `corral up`, run this in {path}, without --project"
        raise UsageError(f"{project} is shared, so it has no clones to rehearse in", hint=hint)
    return source, plan


def run_rehearsal(setup: Setup) -> Report:
    """Raises `CorralError`, `OSError`, and after a signal `KeyboardInterrupt`."""
    if not setup.check:
        hint = "give the command that tests it, such as: -- make test"
        raise UsageError(f"{setup.project} has no saved check to rehearse", hint=hint)
    print_remark(f"rehearsing {setup.project} in a throwaway clone")
    try:
        return asyncio.run(_run_until_signal(setup))
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None


async def _run_until_signal(setup: Setup) -> Report:
    screen = ScreenFilter()

    def show(data: bytes) -> None:
        with contextlib.suppress(OSError):
            sys.stderr.buffer.write(screen.feed(data))
            sys.stderr.buffer.flush()

    def cancel() -> None:
        if not task.cancelling():  # a second Ctrl-C must not interrupt the removal
            task.cancel()

    task = asyncio.create_task(run_checks(setup, show))
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN or number != signal.SIGHUP:  # as by nohup
            asyncio.get_running_loop().add_signal_handler(number, cancel)
    return await task


def print_results(
    results: Sequence[Result],
    word: Callable[[Remedy, str], str],
    *,
    failure: str,
    success: str = "",
) -> int:
    """End with `failure`, or with a summary and `success`. Return the exit status."""
    lines = [""]
    shown: set[Need] = set()
    for result in results:
        lines.append(f"{_name_outcome(result):7} {result.check}")
        for need in dict.fromkeys(result.needs):
            lines.append(f"        {need.text}")
            if need.remedy and need not in shown:
                shown.add(need)
                lines.append(f"          {word(need.remedy, need.value)}")
        if not (result.needs or result.has_passed):
            lines.append("        Its output is above.")
    has_passed = all(result.has_passed for result in results)
    has_warning = any(result.is_warning for result in results)
    summary = "Nothing failed, but read the warnings." if has_warning else "All passed."
    lines += ["", f"{summary} {success}".rstrip() if has_passed else failure]
    print("\n".join(map(printable, lines)))
    return 0 if has_passed else 1


def _name_outcome(result: Result) -> str:
    if not result.has_passed:
        return "FAILED"
    return "warning" if result.is_warning else "passed"


def print_remark(text: str) -> None:
    print(f"sandbox: {printable(text)}", file=sys.stderr, flush=True)
