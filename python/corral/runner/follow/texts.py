"""The wording of a pull request's events: notices for the chat, prompts for the model. No I/O.

Anybody may have written the forge's text, such as a title or a check's name. So a notice shows it
only in code spans, and a prompt has none of it.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from corral.core.text import fit_code_span, join_first, join_paragraphs, printable
from corral.runner.follow.event_rules import (
    TURNS_MAX,
    ConditionKind,
    FixObstacle,
    PendingEvent,
    find_kind,
    name_review_condition,
)
from corral.runner.follow.records import PullRecord
from corral.runner.follow.snapshots import Snapshot
from corral.runner.forge.facts import ReviewVerdict
from corral.runner.forge.records.pull_checks import NAME
from corral.runner.forge.reporting.push_texts import format_branch, format_link
from corral.runner.forge.setup.writer_access import REMEDY
from corral.runner.forge.statuses.status import REASON_MAX_CHARS, Status

NAMES_MAX: Final = 3
NAME_MAX_CHARS: Final = 120
ERROR_MAX_CHARS: Final = 700
NOT_CONTINUED: Final = (
    "I will not continue, because the pull request has ended or changed, "
    "or Corral no longer fixes it."
)
NOT_RECORDED: Final = "No turn started, because Corral could not record it; ask the operator."
REPLY_OFFER: Final = (
    "Reviewers do not see that reply. If one has asked a question, or you leave a request undone, "
    "tell them with `cowboy pr comment --body TEXT`, after any push. It works once in this turn, "
    "and publishes your words as plain text to every reader of the repository."
)
_UNVERIFIED_REVIEWER: Final = (
    "A review is ignored, because the forge does not say whether its author may write. "
    f"To change that, {REMEDY}."
)
_OBSTACLES: Final = {
    FixObstacle.NO_PERSON: "no person's request has pushed it",
    FixObstacle.TURN_LIMIT: f"it has had {TURNS_MAX} since a person's request last pushed it",
    FixObstacle.REVIEWS_UNREAD: "its reviews could not be read, and one may be an approval",
    FixObstacle.APPROVED: "it is approved, so a push could merge unreviewed code",
    FixObstacle.AUTO_MERGE: "it is set to merge by itself, so a push could merge unreviewed code",
    FixObstacle.MOVED_BACK: "somebody else has moved the branch back to an earlier commit",
    FixObstacle.OTHERS_COMMIT: "somebody else has pushed its latest commit",
    FixObstacle.FAILS_ON_BASE: "the same fails on its base",
    FixObstacle.NOT_STARTED: "the forge did not start the check, which no push can fix",
}
_VERDICTS: Final[dict[str, str]] = {
    ReviewVerdict.APPROVED: "approved it",
    ReviewVerdict.CHANGES_REQUESTED: "requested changes",
    ReviewVerdict.COMMENTED: "reviewed it",
}
_TASKS: Final = {
    ConditionKind.CONFLICT: "It conflicts with its base, {base}. Fetch and merge that branch, "
    "and resolve the conflict.",
    ConditionKind.FAILED: "A check of its latest commit has failed. Find the cause, and fix it.",
    ConditionKind.REVIEW: "It has a new review by somebody who may write the repository. "
    "Address that.",
}
_OPENING: Final = (
    "No person has sent this message. Corral follows pull request {number}, whose branch {branch} "
    "is checked out here, and has seen this:"
)
_RULES: Final = (
    "First run `cowboy pr show`, and read its pages. The description and the commits tell what the "
    "pull request is for; stay within that. Add commits, and `git push`. Do not amend, rebase or "
    "force-push. Corral will report the next checks, so you need not wait for them. If the title "
    "or description is no longer true, correct it with `cowboy pr open`. Then reply "
    "briefly with what you changed, or why you changed nothing."
)


def format_notice(record: PullRecord, snapshot: Snapshot, pending: PendingEvent) -> str:
    """Return the chat message about a pull request's news, with a link.

    It also says why the agent is not asked to fix a problem.
    """
    if FixObstacle.FAILS_ON_BASE in pending.obstacles and NAME in snapshot.status.failed:
        snapshot = replace(snapshot, status=replace(snapshot.status, remark=""))  # it says the same
    ordered = sorted(pending.conditions, key=lambda one: list(ConditionKind).index(find_kind(one)))
    sentences = [_describe_condition(snapshot, condition) for condition in ordered]
    if pending.obstacles:
        reasons = ", and ".join(_OBSTACLES[obstacle] for obstacle in pending.obstacles)
        sentences.append(f"No turn starts, because {reasons}.")
    if FixObstacle.REVIEWS_UNREAD in pending.obstacles:
        sentences.append(f"Tell the operator: {_quote(snapshot.reviews_error, ERROR_MAX_CHARS)}.")
    if snapshot.has_unverified_reviewer and snapshot.status.is_open:
        sentences.append(_UNVERIFIED_REVIEWER)
    title = _quote(snapshot.status.pull.title if snapshot.status.pull else "")
    summary = " ".join(dict.fromkeys(sentences))
    return f"Pull request {record.number}, {title}: {summary} {format_link(record.url)}"


def format_unreadable(record: PullRecord, error: str) -> str:
    """Return the chat message about a pull request whose reads keep failing."""
    return (
        f"Pull request {record.number}: Corral cannot read it, so you may miss its news: "
        f"{_quote(error, ERROR_MAX_CHARS)}. Corral keeps trying. {format_link(record.url)}"
    )


def format_prompt(record: PullRecord, conditions: Sequence[str]) -> str:
    """Return the prompt that tells the model to fix a pull request's problems.

    `conditions` name them, such as `failed:COMMIT` or `review:ID`.
    """
    pull = record.snapshot.status.pull if record.snapshot else None
    base = format_branch(pull.base if pull else "")
    kinds = set(map(find_kind, conditions))
    tasks = [f"- {task.format(base=base)}" for kind, task in _TASKS.items() if kind in kinds]
    opening = _OPENING.format(number=record.number, branch=format_branch(record.branch))
    return join_paragraphs(opening, "\n".join(tasks), _RULES)


def _describe_condition(snapshot: Snapshot, condition: str) -> str:
    """Return the sentence that tells the chat of one fact, such as `failed:COMMIT`."""
    status = snapshot.status
    match find_kind(condition):
        case ConditionKind.ENDED:
            return _describe_end(snapshot)
        case ConditionKind.CONFLICT:
            return "It conflicts with its base."
        case ConditionKind.FAILED:
            return _describe_failure(status)
        case ConditionKind.MISSING:
            return f"A required check is missing: {_list_names(status.missing)}."
        case ConditionKind.CANCELLED:
            return _describe_cancellation(status)
        case ConditionKind.WAITING:
            return f"A check waits for a person: {_list_names(status.waiting)}."
        case ConditionKind.PASSED:
            caveat = ", as far as the token sees them" if status.caveat else ""
            return f"The checks have passed{caveat}, and it has no conflict with its base."
        case ConditionKind.REVIEW | ConditionKind.APPROVED:
            review = next(
                one for one in snapshot.reviews if name_review_condition(one) == condition
            )
            return f"{_quote(review.author)} has {_VERDICTS[review.verdict]}."


def _describe_failure(status: Status) -> str:
    """Return the sentence on failed checks, and the reason if the forge gives one."""
    sentence = f"A check has failed: {_list_names(status.failed)}."
    if status.reason:
        sentence += f" The reason: {_quote(status.reason, REASON_MAX_CHARS)}."
    return f"{sentence} {status.remark}".strip()


def _describe_cancellation(status: Status) -> str:
    """Return the sentences on cancelled checks, and on Corral's own if that was not run."""
    if not status.cancelled:
        return status.remark
    return f"A check was cancelled: {_list_names(status.cancelled)}. {status.remark}".strip()


def _describe_end(snapshot: Snapshot) -> str:
    """Say how a pull request has ended, and into which branch a stacked one was merged."""
    pull = snapshot.status.pull
    if pull is None or pull.state != "merged":
        return "It was closed without a merge."
    if snapshot.lacking_base:
        return (
            f"It was merged into {_quote(pull.base)}, but {_quote(snapshot.lacking_base)} lacks "
            "the work, and no open pull request takes it there."
        )
    if snapshot.is_stacked:
        return f"It was merged into {_quote(pull.base)}."
    return "It was merged."


def _list_names(names: Sequence[str]) -> str:
    """Return the first few names of checks as a quoted list, and how many more there are."""
    return join_first([_quote(name) for name in names[:NAMES_MAX]], len(names))


def _quote(text: str, max_chars: int = NAME_MAX_CHARS) -> str:
    """Return the forge's text as a short one-line code span, where its markup has no effect."""
    line = printable(" ".join(text.split()))
    if len(line) > max_chars:
        line = f"{line[:max_chars]}…"
    return f"`{fit_code_span(line) or '?'}`"
