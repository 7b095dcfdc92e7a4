"""Choose a job's timeouts: the operator's, or else those that follow from its gateway's card."""

from dataclasses import dataclass
from typing import Final

from corral.bridge import ports
from corral.bridge.worker.job.context import AgentPolicy, JobRun
from corral.core.wire.a2a import TIMEOUT_MARGIN_S

BACKSTOP_S: Final = 86_400.0  # beyond a limit that the gateway or its runner enforces


@dataclass(frozen=True, slots=True)
class Timeouts:
    task_s: float
    input_s: float
    next_turn_s: float = 0.0  # what the task has at least after an answer
    queue_s: float | None = None  # the gateway's limit on a wait. None: it reports no waits
    is_backstop: bool = False  # the runner times the turn, and `task_s` only guards against a fault


async def read_timeouts(run: JobRun) -> Timeouts:
    return choose_timeouts(run, await run.agents.card(run.job.ghost))


def choose_timeouts(run: JobRun, card: ports.CardResult) -> Timeouts:
    """An answer restarts the turn timeout in an agent's card. A shorter task timeout is a total."""
    policy = run.agent_policy or AgentPolicy()
    task_s = policy.task_timeout_s
    input_s = run.input_wait_timeout_s
    if not isinstance(card, ports.Card):
        return Timeouts(task_s, input_s)
    turn_s = card.turn_timeout_s
    queue_s = card.wait_timeout_s
    if queue_s and card.approval_timeout_s and not policy.is_input_timeout_set:
        input_s = max(input_s, card.approval_timeout_s + TIMEOUT_MARGIN_S)
    if queue_s and not policy.is_task_timeout_set:
        task_s = (turn_s or task_s) + BACKSTOP_S
        return Timeouts(task_s, input_s, next_turn_s=task_s, queue_s=queue_s, is_backstop=True)
    next_turn_s = 0.0
    if turn_s and turn_s <= task_s:
        next_turn_s = min(turn_s + TIMEOUT_MARGIN_S, task_s)
    return Timeouts(task_s, input_s, next_turn_s, queue_s)
