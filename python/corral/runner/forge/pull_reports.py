"""What `cowboy pr` and `cowboy issue` print."""

import asyncio
from collections.abc import Sequence
from typing import Final

from corral.core.text import join_paragraphs, printable
from corral.runner.forge import readings
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.discussions import Discussion
from corral.runner.forge.facts import Check, CheckState, Issue, Pull
from corral.runner.forge.quoting import WARNING, quote_label, quote_lines
from corral.runner.forge.routes import ForgeRoute
from corral.runner.forge.sightings import record_sighting
from corral.runner.forge.status import Checks, Facts, Status, make_status
from corral.runner.forge.status_texts import describe_status

CHECKS_MAX: Final = 40
LOGS_MAX: Final = 3
CHECK_MAX_CHARS: Final = 150
LOG_MAX_CHARS: Final = 3500
KEEP_OTHERS: Final = "Fetch and merge their commits, and do not force-push over them."
_REMARKS: Final = {
    CheckState.TOLERATED: ", which is allowed",
    CheckState.SUPERSEDED: " by another run of this commit, which is no failure",
    CheckState.WAITING: ", until a person acts",
}


def describe_pull(pull: Pull) -> str:
    """A fork's branch has a name that a stranger chose."""
    state = "an open draft" if pull.is_draft and pull.state == "open" else pull.state
    branch = "a fork" if pull.is_fork else pull.branch
    return printable(f"Pull request {pull.number} ({branch} to {pull.base}) is {state}: {pull.url}")


def list_check_lines(route: ForgeRoute, checks: Sequence[Check]) -> list[str]:
    """Return a quoted line for each check, those that need attention first."""
    lines = []
    for check in sorted(checks, key=lambda check: list(CheckState).index(check.state)):
        label = f"{check.status}{_REMARKS.get(check.state, '')}: {check.name}"
        lines.append(quote_label(route, label)[:CHECK_MAX_CHARS])
    return lines


def format_checks(route: ForgeRoute, facts: Facts) -> str:
    checks = list_check_lines(route, facts.checks or ())
    lines = [f"Checks of commit {printable(facts.commit[:12])}: {len(checks) or 'none'}. {WARNING}"]
    lines += checks[:CHECKS_MAX]
    if len(checks) > CHECKS_MAX:
        lines.append(f"{len(checks) - CHECKS_MAX} more are left out.")
    return join_paragraphs("\n".join(lines), facts.caveat)


def advise(status: Status) -> str:
    """Return the status, and what the agent should do about a conflict or somebody's push."""
    sentences = [describe_status(status)]
    if status.checks is Checks.NONE and status.pull is None:
        sentences.append("Some checks start only for a pull request.")
    if status.is_ours is False:
        sentences.append(KEEP_OTHERS)
    if status.has_conflict and status.pull:
        base = printable(status.pull.base)
        sentences.append(f"To resolve the conflict, fetch and merge {base}, and push.")
    return " ".join(sentences)


async def build_pull_report(
    forge: Forge, branch: str, facts: Facts, page: int, *, may_push: bool = False
) -> str:
    """A part that the token may not read does not hide the others."""
    route = forge.route
    pull = facts.pull
    parts = [describe_pull(pull) if pull else f"{printable(branch)} has no pull request."]
    has_new_commits = pull is None or (pull.state != "open" and pull.head != facts.commit)
    if has_new_commits and may_push:
        parts.append("`cowboy pr open` opens one for the new commits.")
    gap = ""
    try:
        facts = await readings.add_comments(forge, facts)
    except ForgeError as error:
        gap = _describe_gap("The comments", error)
    parts += await _report_status(forge, facts) if page == 1 else [WARNING]
    if pull:
        comments = facts.comments or ()
        discussion = await asyncio.to_thread(Discussion, route, pull, comments, facts.writers)
        parts.append(discussion.format_page(page))
        shown = discussion.pages[page - 1].keys
        await asyncio.to_thread(record_sighting, route["sightings"], pull.number, shown)
    return join_paragraphs(*parts, gap)


async def build_issue_report(forge: Forge, issue: Issue, page: int) -> str:
    comments = await forge.list_issue_comments(issue)
    authors = [issue.author, *(comment.author for comment in comments)]
    writers = await readings.read_writers(forge, authors)
    discussion = await asyncio.to_thread(Discussion, forge.route, issue, comments, writers)
    title = printable(f"Issue {issue.number} is {issue.state}: {issue.url}")
    return join_paragraphs(title, WARNING, discussion.format_page(page))


async def _report_status(forge: Forge, facts: Facts) -> list[str]:
    try:
        facts = await readings.add_checks(forge, facts)
    except ForgeError as error:
        details = [_describe_gap("The checks", error), WARNING]
    else:
        details = [format_checks(forge.route, facts)]
        for check in _select_failures(facts.checks or ()):
            details.append(await _read_failure(forge, facts.commit, check))
    status = make_status(facts)
    return [advise(status), _describe_reviews(status), *details]


def _describe_reviews(status: Status) -> str:
    sentences = []
    if status.changes_requested_by:
        sentences.append("A writer has requested changes.")
    if status.approved_by:
        sentences.append("A writer has approved it.")
    if status.open_thread_count:
        sentences.append(f"Open threads: {status.open_thread_count}.")
    return " ".join(sentences)


def _select_failures(checks: Sequence[Check]) -> list[Check]:
    """A cancellation is often the result of a failure, so those come last."""
    selected = []
    for state in (CheckState.FAILED, CheckState.CANCELLED):
        selected += [one for one in checks if one.state is state and (one.job or one.detail)]
    return selected[:LOGS_MAX]


async def _read_failure(forge: Forge, commit: str, check: Check) -> str:
    log = ""
    try:
        if check.job:
            log = await forge.read_log(commit, check.job)
    except ForgeError as error:
        title = _describe_gap("This check's log", error)
    else:
        title = "The end of this check's log:" if log else "The forge offers no log of this check:"
    text = "\n".join(quote_lines(forge.route, log or check.detail))
    if len(text) > LOG_MAX_CHARS:
        text = f"|   ...{text[-LOG_MAX_CHARS:]}"
    return f"{title}\n{quote_label(forge.route, check.name)}\n{text}".rstrip()


def _describe_gap(part: str, error: ForgeError) -> str:
    if error.wait_s:  # no more requests
        raise error
    return f"{part} cannot be read: {error}"
