"""The Markdown about an issue task's wait for its blockers, and about `anyway`. No I/O."""

from collections.abc import Sequence
from typing import Final

from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.core.text import fit_code_span

_NAMES_MAX: Final = 5


def describe_blockers(blockers: Sequence[str], *, is_in_cycle: bool = False) -> str:
    """Return words such as "waits for issue 14". An empty name is that of an unreadable issue."""
    known = [name if name.isdecimal() else f"`{fit_code_span(name)}`" for name in blockers if name]
    names = known[:_NAMES_MAX]
    if len(known) > _NAMES_MAX:
        names.append(f"{len(known) - _NAMES_MAX} more")
    if known:
        names[0] = f"issue {names[0]}" if len(known) == 1 else f"issues {names[0]}"
    if not all(blockers):
        names.append("an issue that the token cannot read")
    listed = " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))
    return f"waits for {listed}, in a cycle of blockers" if is_in_cycle else f"waits for {listed}"


def format_notice(tasks: Sequence[IssueTask]) -> str:
    lines = [
        f"Issue {task.number} {describe_blockers(task.blockers, is_in_cycle=task.is_in_cycle)}."
        for task in tasks
    ]
    is_in_cycle = any(task.is_in_cycle for task in tasks)
    return " ".join([*lines, explain_wait(tasks[0].number, is_in_cycle=is_in_cycle)])


def explain_wait(number: int | str, *, is_in_cycle: bool) -> str:
    """Say how a wait for blockers ends."""
    start = "A task starts by itself once the token sees its blockers closed."
    if is_in_cycle:
        start = "A cycle never ends by itself, so remove one of its links on the forge."
    return f"{start} `!issue {number} anyway` starts it now."


def offer_override(number: int | str) -> str:
    return f"To start a task all the same, send `!issue {number} anyway`."
