"""Build the text that `cowboy pr` and `cowboy issue` print for the agent."""

import asyncio
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Final

from corral.core.text import join_paragraphs, printable
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.facts import Check, CheckState, Issue, Pull
from corral.runner.forge.reading import screening, uploads
from corral.runner.forge.reading.discussions import Discussion
from corral.runner.forge.reading.quoting import WARNING, quote_label, quote_lines
from corral.runner.forge.records.sightings import record_sighting
from corral.runner.forge.routes import ForgeRoute
from corral.runner.forge.statuses import fact_readers
from corral.runner.forge.statuses.status import ChecksResult, Facts, Status, make_status
from corral.runner.forge.statuses.status_texts import describe_status

CHECKS_MAX: Final = 40
LOGS_MAX: Final = 3
CHECK_MAX_CHARS: Final = 150
LOG_MAX_CHARS: Final = 3500
REASON_MAX_CHARS: Final = 400
HIDDEN_CHECKS: Final = "Its checks are left out, because a non-writer can change their text."
KEEP_OTHERS_COMMITS: Final = "Fetch and merge their commits, and do not force-push over them."
_REMARKS: Final = {
    CheckState.TOLERATED: ", which is allowed",
    CheckState.SUPERSEDED: " by another run of this commit, which is no failure",
    CheckState.WAITING: ", until a person acts",
    CheckState.MISSING: ", though the base requires it",
}


def describe_pull(pull: Pull) -> str:
    """Return one line with a pull request's number, branches, state and link.

    A fork's branch is not named, because a stranger chose that name.
    """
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
    """Return the list of a commit's checks under a heading, marked as other people's text."""
    checks = list_check_lines(route, facts.checks or ())
    lines = [f"Checks of commit {printable(facts.commit[:12])}: {len(checks) or 'none'}. {WARNING}"]
    lines += checks[:CHECKS_MAX]
    if len(checks) > CHECKS_MAX:
        lines.append(f"{len(checks) - CHECKS_MAX} more are left out.")
    return join_paragraphs("\n".join(lines), _format_reasons(route, facts), facts.caveat)


def _format_reasons(route: ForgeRoute, facts: Facts) -> str:
    """Return the forge's first few reasons for failures and cancellations, each with its checks."""
    names: dict[str, list[str]] = {}
    for state in (CheckState.FAILED, CheckState.CANCELLED):
        for check in facts.checks or ():
            if check.state is state and check.reason:
                names.setdefault(check.reason, []).append(check.name)
    lines = []
    for reason in list(names)[:LOGS_MAX]:
        lines.append(quote_label(route, ", ".join(names[reason]))[:CHECK_MAX_CHARS])
        lines.append("\n".join(quote_lines(route, reason))[:REASON_MAX_CHARS].rstrip("\n"))
    return "\n".join(["Why they did not pass:", *lines]) if lines else ""


def describe_with_advice(status: Status) -> str:
    """Describe the status, and what the agent should do about a conflict or another's push."""
    sentences = [describe_status(status)]
    if status.checks is ChecksResult.NONE and status.pull is None:
        sentences.append("Some checks start only for a pull request.")
    if status.has_only_unstarted_failures:
        sentences.append("No push changes that, so tell the user why.")
    if status.is_ours is False:
        sentences.append(KEEP_OTHERS_COMMITS)
    if status.has_conflict and status.pull:
        base = printable(status.pull.base)
        sentences.append(f"To resolve the conflict, fetch and merge {base}, and push.")
    return " ".join(sentences)


async def build_pull_report(
    forge: Forge, branch: str, facts: Facts, page: int, *, may_push: bool = False
) -> str:
    """Return one page of `cowboy pr show`, and record which comments that shows to the agent.

    The first page has the status, the checks and the logs of failures. The description and comments
    follow. A part that cannot be read does not hide the others.
    """
    route = forge.route
    pull = facts.pull
    parts = [describe_pull(pull) if pull else f"{printable(branch)} has no pull request."]
    has_commits_after_end = pull is not None and pull.state != "open" and pull.head != facts.commit
    if may_push and (pull is None or has_commits_after_end):
        parts.append("`cowboy pr open` opens one for the new commits.")
    unreadable = []
    try:
        with convert_shape_errors(route):
            facts = await fact_readers.add_comments(forge, facts)
    except ForgeError as error:
        forge.unread.clear()
        unreadable.append(_describe_unreadable("The comments and reviews", error))
    if page == 1:
        parts += await _report_status(forge, facts)
    else:
        parts.append(WARNING)
    if pull:
        selection = await screening.select_texts(forge, pull, facts.comments or ())
        unreadable += [_describe_unreadable(f"The {p}", error) for p, error in forge.unread.items()]
        discussion = await _build_discussion(forge, pull, selection, facts.writers)
        parts.append(discussion.format_page(page, is_complete=not unreadable))
        parts.append(await uploads.fetch_uploads(forge, pull, discussion.list_texts(page)))
        shown = discussion.pages[page - 1].keys
        await asyncio.to_thread(record_sighting, route["sightings"], pull.number, shown)
    return join_paragraphs(*parts, *unreadable)


async def build_issue_report(forge: Forge, issue: Issue, page: int) -> str:
    """Return one page of `cowboy issue show`: the issue's state, description and comments."""
    comments = []
    unreadable = ""
    try:
        with convert_shape_errors(forge.route):
            comments = await forge.list_issue_comments(issue)
    except ForgeError as error:
        unreadable = _describe_unreadable("The comments", error)
    authors = [issue.author, *(comment.author for comment in comments)]
    writers = await fact_readers.read_writers(forge, authors)
    selection = await screening.select_texts(forge, issue, comments)
    discussion = await _build_discussion(forge, issue, selection, writers)
    title = printable(f"Issue {issue.number} is {issue.state}: {issue.url}")
    text = discussion.format_page(page, is_complete=not unreadable)
    files = await uploads.fetch_uploads(forge, issue, discussion.list_texts(page))
    return join_paragraphs(title, WARNING, text, files, unreadable)


async def _build_discussion(
    forge: Forge,
    subject: Issue | Pull,
    selection: screening.Selection,
    writers: Mapping[str, bool | None],
) -> Discussion:
    renderer = await forge.find_renderer()
    return await asyncio.to_thread(Discussion, forge.route, subject, selection, writers, renderer)


async def _report_status(forge: Forge, facts: Facts) -> list[str]:
    """Read the checks, and return paragraphs on the status, reviews, checks and failures' logs."""
    if await screening.hides_checks(forge, facts.pull):
        return [_describe_reviews(make_status(facts)), HIDDEN_CHECKS, WARNING]
    try:
        with convert_shape_errors(forge.route):
            facts = await fact_readers.add_checks(forge, facts)
    except ForgeError as error:
        details = [_describe_unreadable("The checks", error), WARNING]
        facts = await fact_readers.add_own_failure(forge, facts)
    else:
        details = [format_checks(forge.route, facts)]
    for check in _select_failures(facts.checks or ()):
        details.append(await _read_failure(forge, facts.commit, check))
    status = make_status(facts)
    return [describe_with_advice(status), _describe_reviews(status), *details]


def _describe_reviews(status: Status) -> str:
    """Return sentences on the reviewers' verdicts and the unresolved threads."""
    sentences = []
    if status.changes_requested_by:
        sentences.append("A writer has requested changes.")
    if status.approved_by:
        sentences.append("A writer has approved it.")
    if status.open_thread_count:
        sentences.append(f"Open threads: {status.open_thread_count}.")
    return " ".join(sentences)


def _select_failures(checks: Sequence[Check]) -> list[Check]:
    """Return the first few failed or cancelled checks that have a log or details to print.

    A cancellation is often the result of a failure, so those come last.
    """
    selected = []
    checks = [check for check in checks if check.has_started]
    for state in (CheckState.FAILED, CheckState.CANCELLED):
        selected += [one for one in checks if one.state is state and (one.job or one.detail)]
    return selected[:LOGS_MAX]


async def _read_failure(forge: Forge, commit: str, check: Check) -> str:
    """Return the quoted end of a check's log, or else what the forge says about the failure."""
    log = check.detail if check.is_corrals else ""
    title = "The forge offers no log of this check:"
    try:
        if check.job:
            with convert_shape_errors(forge.route):
                log = await forge.read_log(commit, check.job)
    except ForgeError as error:
        if error.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.GONE):
            title = _describe_unreadable("This check's log", error)
    if log:
        title = "The end of this check's log:"
    else:
        log = await _explain_failure(forge, check)
    text = "\n".join(quote_lines(forge.route, log))
    if len(text) > LOG_MAX_CHARS:
        text = f"|   ...{text[-LOG_MAX_CHARS:]}"
    return f"{title}\n{quote_label(forge.route, check.name)}\n{text}".rstrip()


async def _explain_failure(forge: Forge, check: Check) -> str:
    """Return the forge's summary of a check without a log, or else its reason for the failure."""
    if check.detail or check.reason or not check.job:
        return check.detail or check.reason
    try:
        with convert_shape_errors(forge.route):
            return await forge.read_reason(check.job)
    except ForgeError as error:
        return _describe_unreadable("The reason", error)


def _describe_unreadable(part: str, error: ForgeError) -> str:
    """Return a sentence on why a part of the report is missing."""
    return f"{part} cannot be read: {error}"
