"""Decide which text a retry sends. No I/O.

Whether `/clear` is a command depends on the agent's card, which intake may not be able to get.
"""

from corral.bridge.chat import pull_texts
from corral.bridge.domain import Origin
from corral.bridge.ledger.jobs import Job
from corral.bridge.ports import Card
from corral.core.chat.commands import CLEAR, MODE
from corral.core.chat.grammar import Kind, parse_message
from corral.core.wire.chats import Chat


def choose_prompt(job: Job, card: Card, chat: Chat | None) -> str | None:
    if job.origin is Origin.PULL:
        return pull_texts.format_prompt(job.origin_name or "", is_retry=bool(job.retry_of))
    dropped = []
    # A second `/clear` would discard what the first attempt at its request has done.
    if job.repeats_work and card.agent_kind in CLEAR.agents:
        dropped.append(CLEAR)
    # Release 0.7 has neither background work nor `mode_changed`, and would loosen the mode.
    if (
        chat
        and chat.mode_changed
        and card.agent_kind in MODE.agents
        and not card.has_background_work
    ):
        dropped.append(MODE)
    if not dropped or job.summary.kind is not Kind.PREFIXED:
        return job.prompt
    parsed = parse_message(job.prompt or "", is_for_agent=True)
    return parsed.format_without(lambda command: command in dropped)
