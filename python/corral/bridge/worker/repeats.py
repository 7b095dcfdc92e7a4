"""Decide which text a retry sends. No I/O.

Whether `/clear` is a command depends on the agent's card, which intake may not be able to get.
"""

from corral.bridge.ledger.jobs import Job
from corral.bridge.ports import Card
from corral.core.chat.commands import CLEAR
from corral.core.chat.grammar import Kind, parse_message


def choose_prompt(job: Job, card: Card) -> str | None:
    """A second `/clear` would discard what the first attempt at its request has done."""
    clears_again = job.repeats_work and card.agent_kind in CLEAR.agents
    if not clears_again or job.summary.kind is not Kind.PREFIXED:
        return job.prompt
    parsed = parse_message(job.prompt or "", is_for_agent=True)
    return parsed.format_without(lambda command: command is CLEAR)
