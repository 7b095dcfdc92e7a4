"""Choose the run for a steering message that asks about pull requests, issues or work."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from corral.core.wire import (
    forge_facts,
    issue_comments,
    issue_drops,
    issue_looks,
    issue_pulls,
    issue_terms,
    issues,
    pulls,
    work,
)
from corral.runner.acp.session import task_terms
from corral.runner.acp.source import AcpSource
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import session_id
from corral.runner.runs.report_run import ReportRun

# A runner loads each of these only if it needs it.
if TYPE_CHECKING:
    from corral.runner.runs.kinds import Run


def start_query(
    source: AcpSource,
    request: PrepareRequest,
    choose_home: Callable[[], str],
    on_over: Callable[[], None],
) -> Run | None:
    """Return None if the message is no query. `choose_home` returns "" if all share one home."""
    if source.follower and request.prompt == pulls.QUERY.encode():
        list_pulls = partial(source.follower.list_pulls, choose_home(), request.origin.room)
        return ReportRun(list_pulls, pulls.encode_report, on_over)
    text = request.prompt.decode(errors="replace")
    if (numbers := issues.decode_query(text)) is not None:
        project = _prepare_hand_over(source, request)
        project = issues.decode_project(text) or project
        channel = source.find_channel(request.session)
        model = task_terms.read_model(channel)
        report = partial(source.issues.report, channel, project, choose_home(), numbers)
        return ReportRun(report, lambda found: replace(found, model=model).encode(), on_over)
    if terms_query := issue_terms.decode_query(text):
        return _report_terms(source, request, terms_query, on_over)
    look_query = issue_looks.decode_query(text)
    if look_query and source.follower:
        from corral.runner.follow.blocker_polls import poll_blockers

        poll = partial(poll_blockers, source.git, source.follower.budgets)
        look = partial(source.issues.look, look_query, poll, source.checkouts)
        return ReportRun(look, issues.Report.encode, on_over)
    pull_query = issue_pulls.decode_query(text)
    if pull_query and request.origin.conversations:
        from corral.runner.forge.reporting.pull_search import find_pulls

        channels = [
            source.find_channel(session_id(source.agent, request.source, name.encode()))
            for name in request.origin.conversations
        ]
        search = partial(find_pulls, source.plan, source.git, pull_query, channels)
        return ReportRun(search, issue_pulls.PullReport.encode, on_over)
    comment_query = issue_comments.decode_query(text)
    if comment_query and request.origin.conversations:  # a person's message has none
        from corral.runner.forge.comments.issue_orders import write_comments

        channels_folder = source.find_channel(request.session).directory.parent
        write = partial(write_comments, source.plan, source.git, comment_query, channels_folder)
        return ReportRun(write, issue_comments.CommentReport.encode, on_over)
    facts_query = forge_facts.decode_query(text)
    if facts_query and request.origin.conversations and source.follower:
        answer = partial(source.follower.open_watcher().answer, facts_query, request)
        return ReportRun(answer, forge_facts.Report.encode, on_over)
    drop_query = issue_drops.decode_query(text)
    if drop_query and len(request.origin.conversations) == 1:
        from corral.runner.runs.drop_run import DropRun

        session = session_id(source.agent, request.source, request.origin.conversations[0].encode())
        return DropRun(source, replace(request, session=session), drop_query, on_over)
    query = work.decode_query(request.prompt)
    if query is None or not request.origin.conversations:
        return None
    from corral.runner.runs.work_run import WorkRun

    return WorkRun(source, request, query, on_over)


def _prepare_hand_over(source: AcpSource, request: PrepareRequest) -> str:
    """Store a group's home for its tasks, and return the chat's project."""
    channel = source.find_channel(request.session)
    location = source.projects.locate(channel, request)
    first = source.find_channel(location.first_session or request.session)
    source.issues.share_home(first, channel.find_place(request.origin.place))
    return location.project


def _report_terms(
    source: AcpSource,
    request: PrepareRequest,
    query: issue_terms.TermsQuery,
    on_over: Callable[[], None],
) -> Run:
    _prepare_hand_over(source, request)
    channel = source.find_channel(request.session)
    place = channel.find_place(request.origin.place)
    terms = task_terms.read_terms(source.plan, channel, place, query)

    async def report() -> issue_terms.Terms:
        return terms

    return ReportRun(report, issue_terms.Terms.encode, on_over)
