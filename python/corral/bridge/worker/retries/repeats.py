"""Decide which text a retry sends. No I/O.

Whether `/clear` is a command depends on the agent's card, which intake may not be able to get.
"""

from corral.bridge.chat import pull_texts
from corral.bridge.domain import Origin
from corral.bridge.ledger.issue_tasks import issue_texts
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.origins import ISSUE_ORIGINS
from corral.bridge.ports import Card
from corral.core.chat.commands import CLEAR
from corral.core.chat.grammar import Kind, parse_message


def choose_prompt(job: Job, card: Card, issue: IssueTask | None = None) -> str | None:
    if issue and job.origin in ISSUE_ORIGINS:
        return issue_texts.format_prompt(issue, is_retry=not job.starts_issue)
    if job.origin is Origin.PULL:
        return pull_texts.format_prompt(job.origin_name or "", is_retry=bool(job.retry_of))
    # A second `/clear` would discard what the first attempt at its request has done.
    drops_clear = job.repeats_work and card.agent_kind in CLEAR.agents
    if not drops_clear or job.summary.kind is not Kind.PREFIXED:
        return job.prompt
    parsed = parse_message(job.prompt or "", is_for_agent=True)
    return parsed.format_without(lambda command: command is CLEAR)
