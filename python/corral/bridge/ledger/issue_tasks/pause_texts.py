"""The Markdown about the pauses of the issue queue. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Final

from corral.bridge.budgets import format_time
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.issue_tasks.queue_pauses import QueuePause, Setback
from corral.core.text import fit_code_span, join_paragraphs
from corral.core.wire.issues import PauseCause

HOLDERS_MAX: Final = 20  # that a notice names

# Each completes "… because".
CAUSES: Final[Mapping[str, str]] = {
    PauseCause.NO_FORGE: "the forge does not respond, or fails",
    PauseCause.TOKEN: "the forge refuses the project's token",
    PauseCause.NO_CLONE: "no clone is free",
    PauseCause.CLONES_HELD: "no clone is free, and none will be by itself",
    PauseCause.DISK: "the agent's disk is full",
    PauseCause.CLONE_FAILED: "the project cannot be cloned",
    PauseCause.KILLED: "the agent keeps being killed, or crashes",
    PauseCause.AGENT: "the agent fails before it does any work",
    PauseCause.PROVIDER_DOWN: "the model's server is overloaded, failing or unreachable",
    PauseCause.LIMIT: "the model's rate or usage limit is reached",
    PauseCause.CREDIT: "the model's account has no credit or quota left",
    PauseCause.KEY: "the model's server refuses the agent's key or login",
}
REMEDIES: Final[Mapping[str, str]] = {
    PauseCause.TOKEN: "The operator must replace the token, or give it access.",
    PauseCause.CLONES_HELD: "The operator can run `corral clones`, or raise `checkouts_max`.",
    PauseCause.DISK: "The operator must free some space.",
    PauseCause.KILLED: "The operator can look for the cause with `corral doctor`.",
    PauseCause.CREDIT: "The operator must add credit, or raise the limit.",
}


def format_notice(
    pause: QueuePause, reader: IssueTask, holders: Sequence[IssueTask], time_zone: str
) -> str:
    """Word a pause for the chat of the waiting task `reader`."""
    scope = f" in `{fit_code_span(pause.project)}`" if pause.project else ""
    sentences = [f"Your issue tasks{scope} wait, because {CAUSES[pause.cause]}.", pause.detail]
    if pause.resets_at:
        sentences.append(f"That ends on {format_time(pause.resets_at, time_zone)}.")
    sentences += [_describe_holders(holders, reader), REMEDIES.get(pause.cause, "")]
    outlook = "I keep trying for up to a week, and they start once that has passed."
    if pause.cause.needs_person:
        outlook = "I keep trying for up to a week, and they start once that is fixed."
    return join_paragraphs(" ".join(filter(None, sentences)), f"{outlook} `!stop all` ends them.")


def _describe_holders(holders: Sequence[IssueTask], reader: IssueTask) -> str:
    """Name only the tasks of the reader's room. The others are counted."""
    own = [task for task in holders if task.room_id == reader.room_id][:HOLDERS_MAX]
    others = len(holders) - len(own)
    if not own:
        return f"Tasks of other chats hold {others} of the clones." if others else ""
    names = [_name_issue(task, reader) for task in own]
    if others:
        names.append(f"and {others} more")
    return (
        f"The tasks of these issues hold clones with unpushed work: {', '.join(names)}. "
        f"`!drop {own[0].number}` sends you that task's work as a patch, and frees its clone."
    )


def _name_issue(task: IssueTask, reader: IssueTask) -> str:
    if task.project == reader.project:
        return str(task.number)
    return f"{task.number} in `{fit_code_span(task.project)}`"


def format_own_failure(task: IssueTask, setback: Setback) -> str:
    sentences = [
        f"Issue {task.number}: I gave up, because it kept failing to start while others worked.",
        f"For this task, {CAUSES[setback.cause]}.",
        setback.detail,
        f"To hand it over again, send `!issue {task.number}`.",
    ]
    return " ".join(filter(None, sentences))
