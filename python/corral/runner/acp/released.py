"""Functions of release 0.3 that the runner no longer calls."""

from collections.abc import Callable, Mapping
from typing import Any

from corral.runner.acp.conversation import Conversation
from corral.runner.acp.questions.approvals import Permission
from corral.runner.acp.questions.forms import Form
from corral.runner.acp.questions.open_questions import Question
from corral.runner.protocol.messages import Progress
from corral.runner.protocol.plan import AcpPlan
from corral.runner.vendors.default import Mark
from corral.runner.vendors.registry import has_mark


def ends_own_cycle(update: Mapping[str, Any]) -> bool:
    return has_mark(update, Mark.OWN_CYCLE_END)


def is_from_subagent(update: Mapping[str, Any]) -> bool:
    return has_mark(update, Mark.SUBAGENT)


def next_permission(conversation: Conversation) -> Permission | Form | None:
    return conversation.questions.find_next()


def open_question(
    plan: AcpPlan,
    conversation: Conversation,
    permission: Permission | Form,
    turn: str,
    on_progress: Callable[[Progress], None],
    *,
    late: bool = False,
) -> Question:
    return conversation.replies.open_question(permission, turn, on_progress, late=late)
