"""Serve the bridge's query for issues' comments. The runner has no TLS, so a child writes them."""

from pathlib import Path
from typing import Final

from corral.core.crashpoints import crashpoint
from corral.core.wire.issue_comments import CommentQuery, CommentReport, Receipt
from corral.runner.crashpoints import COMMENT_WRITTEN
from corral.runner.forge.child_calls import ask_forge
from corral.runner.forge.child_messages import CommentOrders
from corral.runner.forge.setup.identity import identify_repository
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.plan import AcpPlan

FORGE_TIMEOUT_S: Final = 40.0
_CHILD: Final = f"{__package__}.issue_main"


async def write_comments(
    plan: AcpPlan, git: Git, query: CommentQuery, channels: Path
) -> CommentReport:
    """Carry out the orders, if their project has `forge_comments` and is still that repository."""
    settings = plan.projects.get(query.project, {})
    route = plan.forges.get(query.project)
    is_other_repository = route is not None and identify_repository(route) != query.repository
    if is_other_repository or not settings.get("forge_comments"):
        return CommentReport(is_enabled=False)
    for_later = CommentReport(is_enabled=True, receipts=(Receipt(),) * len(query.orders))
    if route is None or not route["token"] or not query.orders:
        return for_later
    lock = (channels / "comment-locks" / query.repository).absolute()
    label = settings.get("issue_label") or ""
    request = CommentOrders(route, query.orders, label, str(lock), FORGE_TIMEOUT_S)
    receipts = await ask_forge(git, _CHILD, request, list[Receipt])
    crashpoint(COMMENT_WRITTEN)
    if receipts is None:
        return for_later
    return CommentReport(is_enabled=True, receipts=tuple(receipts))
