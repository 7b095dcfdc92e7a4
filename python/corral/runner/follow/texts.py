"""Word a pull request's news for the chat and for the model. No I/O.

The forge's text is a code span in a notice. A prompt has none of it.
"""

from collections.abc import Sequence
from typing import Final

from corral.core.text import fit_code_span, join_paragraphs, printable
from corral.runner.follow.news import TURNS_MAX, Kind, News, Obstacle, find_kind, name_review
from corral.runner.follow.records import Followed
from corral.runner.follow.views import View
from corral.runner.forge.facts import Verdict
from corral.runner.forge.push_texts import format_branch, format_link

NAMES_MAX: Final = 3
NAME_MAX_CHARS: Final = 120
NOT_CONTINUED: Final = (
    "I will not continue, because the pull request has ended or changed, "
    "or Corral no longer fixes it."
)
NOT_RECORDED: Final = "No turn started, because Corral could not record it; ask the operator."
_OBSTACLES: Final = {
    Obstacle.NO_PERSON: "no person's request has pushed it",
    Obstacle.TURN_LIMIT: f"it has had {TURNS_MAX} since a person's request last pushed it",
    Obstacle.APPROVED: "it is approved, so a push could merge unreviewed code",
    Obstacle.AUTO_MERGE: "it is set to merge by itself, so a push could merge unreviewed code",
    Obstacle.OTHERS_COMMIT: "somebody else has pushed its latest commit",
    Obstacle.FAILS_ON_BASE: "the same fails on its base",
}
_VERDICTS: Final[dict[str, str]] = {
    Verdict.APPROVED: "approved it",
    Verdict.CHANGES_REQUESTED: "requested changes",
    Verdict.COMMENTED: "reviewed it",
}
_TASKS: Final = {
    Kind.CONFLICT: "It conflicts with its base, {base}. Fetch and merge that branch, and resolve "
    "the conflict.",
    Kind.FAILED: "A check of its latest commit has failed. Find the cause, and fix it.",
    Kind.REVIEW: "It has a new review by somebody who may write the repository. Address that.",
}
_OPENING: Final = (
    "No person has sent this message. Corral follows pull request {number}, whose branch {branch} "
    "is checked out here, and has seen this:"
)
_RULES: Final = (
    "First run `cowboy pr show`, and read its pages. The description and the commits tell what the "
    "pull request is for; stay within that. Add commits, and `git push`. Do not amend, rebase or "
    "force-push. Corral will report the next checks, so you need not wait for them. Then reply "
    "briefly with what you changed, or why you changed nothing."
)


def format_notice(record: Followed, view: View, news: News) -> str:
    ordered = sorted(news.conditions, key=lambda one: list(Kind).index(find_kind(one)))
    sentences = [_describe_condition(view, condition) for condition in ordered]
    if news.obstacles:
        reasons = ", and ".join(_OBSTACLES[obstacle] for obstacle in news.obstacles)
        sentences.append(f"No turn starts, because {reasons}.")
    title = _quote(view.status.pull.title if view.status.pull else "")
    summary = " ".join(dict.fromkeys(sentences))
    return f"Pull request {record.number}, {title}: {summary} {format_link(record.url)}"


def format_prompt(record: Followed, conditions: Sequence[str]) -> str:
    pull = record.view.status.pull if record.view else None
    base = format_branch(pull.base if pull else "")
    kinds = set(map(find_kind, conditions))
    tasks = [f"- {task.format(base=base)}" for kind, task in _TASKS.items() if kind in kinds]
    opening = _OPENING.format(number=record.number, branch=format_branch(record.branch))
    return join_paragraphs(opening, "\n".join(tasks), _RULES)


def _describe_condition(view: View, condition: str) -> str:
    status = view.status
    match find_kind(condition):
        case Kind.ENDED:
            is_merged = status.pull is not None and status.pull.state == "merged"
            return "It was merged." if is_merged else "It was closed without a merge."
        case Kind.CONFLICT:
            return "It conflicts with its base."
        case Kind.FAILED:
            return f"A check has failed: {_list_names(status.failed)}."
        case Kind.CANCELLED:
            return f"A check was cancelled: {_list_names(status.cancelled)}."
        case Kind.WAITING:
            return f"A check waits for a person: {_list_names(status.waiting)}."
        case Kind.PASSED:
            caveat = ", as far as the token sees them" if status.caveat else ""
            return f"The checks have passed{caveat}, and it has no conflict."
        case Kind.REVIEW | Kind.APPROVED:
            review = next(one for one in view.reviews if name_review(one) == condition)
            return f"{_quote(review.author)} has {_VERDICTS[review.verdict]}."


def _list_names(names: Sequence[str]) -> str:
    listing = ", ".join(map(_quote, names[:NAMES_MAX]))
    if len(names) > NAMES_MAX:
        return f"{listing} and {len(names) - NAMES_MAX} more"
    return listing


def _quote(text: str) -> str:
    line = printable(" ".join(text.split()))
    if len(line) > NAME_MAX_CHARS:
        line = f"{line[:NAME_MAX_CHARS]}…"
    return f"`{fit_code_span(line) or '?'}`"
