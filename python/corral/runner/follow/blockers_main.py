"""The child process of `blocker_polls`, which reads what still blocks some issues."""

import asyncio
import contextlib

from corral.core.wire.issues import IssueState
from corral.runner.follow.blocker_polls import BlockerFindings, BlockerPoll
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.api.issue_links import IssueName, read_blockers
from corral.runner.forge.child_messages import serve_request
from corral.runner.issues.cycles import BlockerGraph
from corral.runner.issues.facts import IssueFacts


def main() -> None:
    serve_request(BlockerPoll, run_poll)


async def run_poll(poll: BlockerPoll) -> BlockerFindings:
    """Read the issues in order, for as long as the time and the allowed requests last."""
    graph = BlockerGraph()
    found: dict[int, IssueFacts] = {}
    async with open_forge(poll.route) as forge:
        client = forge.client
        forge.use_cache(poll.response_cache)

        def may_ask() -> bool:
            return client.requests < poll.requests_max

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(poll.timeout_s):
                for number in poll.numbers:
                    if may_ask():
                        found[number] = await _read_issue(forge, number, graph)
                await graph.explore(forge, may_ask)
    facts = {
        number: one._replace(is_in_cycle=graph.leads_to_cycle(number))
        for number, one in found.items()
    }
    return BlockerFindings(facts, client.requests, client.limits, client.wait_s)


async def _read_issue(forge: Forge, number: int, graph: BlockerGraph) -> IssueFacts:
    try:
        with convert_shape_errors(forge.route):
            issue = await forge.read_issue(number)
            if issue is None or issue.state != "open":
                return IssueFacts(IssueState.CLOSED)
            blockers = await read_blockers(forge, issue)
    except ForgeError as error:
        return IssueFacts(error=error.message, is_token_refused=error.is_denied)
    graph.edges[IssueName(number)] = blockers
    return IssueFacts(IssueState.OPEN, blockers=list(map(str, blockers)))
