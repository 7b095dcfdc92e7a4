"""Choose the run for a steering message that asks about pull requests, issues or work."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from corral.core.wire import issue_pulls, issues, pulls, work
from corral.runner.acp.source import AcpSource
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import session_id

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
        from corral.runner.runs.pulls_run import PullsRun

        return PullsRun(source.follower, choose_home(), request.origin.room, on_over)
    numbers = issues.decode_query(request.prompt.decode(errors="replace"))
    if numbers is not None:
        from corral.runner.runs.issues_run import IssuesRun

        channel = source.find_channel(request.session)
        location = source.projects.locate(channel, request)
        first = source.find_channel(location.first_session or request.session)
        source.issues.share_home(first, channel.find_place(request.origin.place))
        report = partial(source.issues.report, location.project, choose_home(), numbers)
        return IssuesRun(report, on_over)
    pull_query = issue_pulls.decode_query(request.prompt.decode(errors="replace"))
    if pull_query and request.origin.conversations:
        from corral.runner.forge.reporting.pull_search import find_pulls
        from corral.runner.runs.issues_run import IssuesRun

        channels = [
            source.find_channel(session_id(source.agent, request.source, name.encode()))
            for name in request.origin.conversations
        ]
        return IssuesRun(
            partial(find_pulls, source.plan, source.git, pull_query, channels), on_over
        )
    query = work.decode_query(request.prompt)
    if query is None or not request.origin.conversations:
        return None
    from corral.runner.runs.work_run import WorkRun

    return WorkRun(source, request, query, on_over)
