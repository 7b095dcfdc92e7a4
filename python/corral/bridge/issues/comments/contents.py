"""What an issue's comment says about each state of its task. No I/O.

Anybody may read an issue. So a comment gives no cause of a wait or a failure, which could tell of
the owner's budget, provider or chat. Of the agent's words, it has only the stated outcome's line.
"""

from collections.abc import Mapping
from typing import Final

from corral.bridge.ledger.issue_tasks.blocker_texts import describe_blockers
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.issue_tasks.states import State
from corral.core.wire.issue_comments import Content, NextStep

_WAITS: Final = "This issue is taken, and its task is waiting."
_IN_CHAT: Final = "The task waits for the person who has handed this issue over."
_FAILED: Final = "The task has failed."
_STOPPED: Final = "The task was stopped."
_HAS_PULL: Final = "The agent has proposed a change."  # in any state that is not listed
_SENTENCES: Final[Mapping[State, str]] = {
    State.QUEUED: "This issue is taken, and its task waits for its turn.",
    **dict.fromkeys((State.PAUSED, State.HELD, State.BUDGET, State.RETRY, State.OFFLINE), _WAITS),
    State.RUNNING: "An agent is working on this issue.",
    **dict.fromkeys((State.QUESTION, State.APPROVAL), _IN_CHAT),
    State.STOPPING: "The task is being stopped.",
    State.ASKS: "The agent has a question.",
    State.NO_CHANGE: "The agent has found that no change is needed.",
    State.GAVE_UP: "The agent could not finish this issue.",
    State.REPLIED: "The task has ended without a pull request.",
    **dict.fromkeys((State.CAPPED, State.FAILED), _FAILED),
    State.UNKNOWN: "The task has ended, and its outcome is unknown.",
    State.NOT_STARTED: "The task did not start.",
    State.SKIPPED: "The task did not start, because this issue has a pull request or another task.",
    **dict.fromkeys((State.STOPPED, State.DROPPED, State.UNFINISHED), _STOPPED),
    State.WITHDRAWN: "The task is withdrawn, because the label was removed.",
    State.ISSUE_CLOSED: "The task has ended, and this issue was closed.",
    State.MERGED: "The agent's change is merged.",
    State.REJECTED: "The agent's change was closed without a merge.",
}
_WITH_LINE: Final = (State.ASKS, State.NO_CHANGE, State.GAVE_UP)
_CAN_RESTART: Final = (
    *(State.NO_CHANGE, State.GAVE_UP, State.REPLIED, State.CAPPED, State.FAILED, State.UNKNOWN),
    *(State.NOT_STARTED, State.STOPPED, State.DROPPED, State.WITHDRAWN),
)


def build_content(task: IssueTask, state: State) -> Content:
    """Return the comment for a task in this state, as `states.judge` has found it."""
    return Content(
        state=_describe_state(task, state),
        pull_number=task.pull_number or 0,
        line=task.outcome_line if state in _WITH_LINE else "",
        next_step=_choose_next_step(task, state),
        takes_label=not task.digest,
    )


def _describe_state(task: IssueTask, state: State) -> str:
    if state not in (State.BLOCKED, State.BLOCKED_CYCLE):
        return _SENTENCES.get(state, _HAS_PULL)
    if not all(name.isdecimal() for name in task.blockers):  # another repository may be private
        return "This issue is taken, and its task waits for the issues that block it."
    wait = describe_blockers(task.blockers, is_in_cycle=task.is_in_cycle)
    return f"This issue is taken, and its task {wait}."


def _choose_next_step(task: IssueTask, state: State) -> NextStep:
    if task.pull_number:  # no task starts while that is open
        return NextStep.HAND_OVER if state is State.REJECTED else NextStep.NONE
    if state is State.ASKS:
        return NextStep.ANSWER
    return NextStep.HAND_OVER if state in _CAN_RESTART else NextStep.NONE
