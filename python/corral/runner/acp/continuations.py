"""Refuse an automatic retry for a cause that only the runner knows."""

from corral.core.clock import wall_ms
from corral.runner.acp.session import forks
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage.directories import Channel
from corral.runner.supervision.launcher import HomeLookup


def find_refusal(
    request: PrepareRequest,
    plan: AcpPlan,
    channel: Channel,
    homes: HomeLookup | None,
    *,
    is_in_terminal: bool,
) -> str | None:
    """Return the reply to a retry that must not run."""
    if is_in_terminal or forks.is_lent(channel, channel.session_id() or ""):
        because = "this conversation was opened in a terminal"
    elif homes and homes.has_moved(channel, request):
        because = "this conversation has moved to another home, without the old home's files"
    elif not plan.auto_continue:
        because = "the operator has turned that off"
    elif wall_ms() > request.origin.start_by_ms:
        because = "that is over an hour late"
    else:
        return None
    return f"I did not continue your request, because {because}. Write to me if I should go on."
