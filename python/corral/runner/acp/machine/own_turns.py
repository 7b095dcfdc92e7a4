"""Follow what the agent does without a request, and report on work that has ended.

A *report* is a prompt of the runner's own. It counts as a turn of the agent's: its text is late
output, its questions are asked late, and it ends with its task's other work.
"""

from collections.abc import Sequence
from typing import Final

from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import commands, effects, events, signs, work
from corral.runner.acp.machine.items import Item, Stop
from corral.runner.acp.machine.state import (
    CommandsOnly,
    Idle,
    OwnPrompt,
    Reporting,
    State,
    Trailing,
)
from corral.runner.protocol.messages import PrepareRequest, RunOutcome, RunResult
from corral.runner.replies.outcome import AgentError, add_facts
from corral.runner.replies.quiet import is_quiet_word
from corral.runner.vendors.work_signs import TurnFailed

REPORT_GRACE_S = 30.0  # after its last command has ended, for the agent to react
SILENT_TURNS_MAX_S = 15.0  # the producer then hears of them, so that it can check its limits
REPORTS_MAX = 5  # for one task
EXHAUSTED: Final = "The agent was woken five times for this task, so it now waits for you."

# ------------------------------------------------------------ messages


def end_message(state: State, event: events.MessageEnded) -> None:
    commands.scan(state, 0.0 if event.has_answer else REPORT_GRACE_S)
    if event.has_answer and not state.traits.reports_all_calls:
        state.inventory.endings.take()  # an unknown agent may have reacted by itself


def note_output(state: State, event: events.OutputStored) -> None:
    result = event.result
    state.posted_s = state.now.mono_s
    if result.outcome == RunOutcome.COMPLETED:
        state.unreported_turns = 0
    if not event.is_message:
        return
    state.posted_failure = None
    if result.outcome == RunOutcome.AGENT_ERROR:
        state.posted_failure = (result.failure.kind, result.failure.resets_at_ms)
        state.failed = state.cause
    elif state.awaits_retry and _is_reply(result):
        state.emit(effects.StoreOwnReply())


def _is_reply(result: RunResult) -> bool:
    text = result.reply.decode(errors="replace")
    return result.outcome == RunOutcome.COMPLETED and not is_quiet_word(text)


def report_silent_turns(state: State) -> None:
    """Budgets and access are checked at each post, so silent turns post nothing visible."""
    is_due = state.now.mono_s >= state.posted_s + SILENT_TURNS_MAX_S
    if is_due and state.unreported_turns > 1:  # the newest may yet post
        state.emit(effects.PostNothing())


def review_work(state: State) -> None:
    commands.scan(state, REPORT_GRACE_S)
    state.emit(effects.UpdateReservation())


# ------------------------------------------------------------ failures


def report_failure(state: State, sign: TurnFailed) -> None:
    follows_error = isinstance(state.agent, Trailing) and state.failed is not None
    if not sign.is_own and (state.request.expects_failure or follows_error):
        state.request.is_end_reported = True  # the error in the response says it
        state.emit(effects.DropEcho(sign.error))
    elif state.is_between_prompts:
        state.emit(effects.DiscardReviews())  # one notice is enough
        state.emit(effects.StoreUnfinished(state.cause.task), effects.DropEcho(sign.error))
        _explain_error(state, sign.error)
    elif sign.is_own and state.has_late_output:
        state.emit(effects.DropEchoFromReply(sign.error))
        state.emit(effects.ExplainError(sign.error, signs.find_cause(state).task))


def report_review_failure(state: State, event: events.ReviewFailed) -> None:
    state.emit(effects.StoreUnfinished(state.cause.task))
    _explain_error(state, event.error)


def _explain_error(state: State, error: str | AgentError) -> None:
    state.emit(effects.FlushMessage(), effects.ExplainError(error, state.cause.task))


def post_failure(state: State, event: events.FailureExplained) -> None:
    """Post the notice, unless it repeats the last message or would precede a reply."""
    failure = event.notice.failure
    if state.request.is_running:
        state.held_notice = event.notice
        return
    # The messages that have waited for the turn fail with it, so that they follow its retry.
    unsent = add_facts(event.notice, task="", nothing_ran=True, made_progress=False)
    state.waiting = dict.fromkeys(state.waiting, unsent)
    if (failure.kind, failure.resets_at_ms) != state.posted_failure:
        state.emit(effects.PostNotice(event.notice))


# ------------------------------------------------------------ work that has ended


def check_endings(state: State) -> None:
    """Deal with one task's endings, once the agent is idle."""
    inventory = state.inventory
    if isinstance(state.agent, OwnPrompt) or inventory.list_items(WorkKind.TURN, WorkKind.GOAL):
        return
    if state.is_interrupted or not inventory.endings.are_due(state.now.wall_ms):
        return
    origin = inventory.endings.items[0].origin
    ended = inventory.endings.take(lambda item: item.origin.shares_task(origin))
    state.emit(effects.CheckEndings(ended))


def report_endings(state: State, event: events.EndingsChecked) -> None:
    """Tell the agent, or else the person, that background work has ended."""
    ended = event.unread
    if not ended:
        state.emit(effects.UpdateReservation())
        return
    origin = ended[0].origin
    request = origin.request
    if request is None or event.is_in_terminal or not _may_report(state, ended, request):
        _post_endings(state, ended)
        return
    task = origin.task or origin  # not every producer names its tasks
    state.report_counts[task] += 1
    if state.report_counts[task] <= REPORTS_MAX:
        state.emit(effects.FlushMessage(), effects.Then(events.ReportReady(ended, request)))
    elif state.report_counts[task] == REPORTS_MAX + 1:
        _post_endings(state, ended, EXHAUSTED)
    else:
        _post_endings(state, ended)


def _may_report(state: State, ended: Sequence[Item], request: PrepareRequest) -> bool:
    if not state.settings.auto_continue or request.origin.unprompted:
        return False
    if isinstance(state.agent, CommandsOnly):
        return False
    for item in ended:
        if item.stop is not Stop.NONE or item.origin.asked_ms <= state.retired_ms:
            return False
    # After a failure, only its retry or a person may continue the conversation.
    return state.failed is None


def _post_endings(state: State, ended: Sequence[Item], remark: str = "") -> None:
    request = ended[0].origin.request
    state.emit(effects.NoteEndings(ended), effects.PostEndings(ended, request, remark))


def begin_report(state: State, event: events.ReportReady) -> None:
    origin = event.ended[0].origin
    state.starter = origin
    state.last_cause = origin
    state.unreported_turns += 1
    turn = work.add_item(state, Item(kind=WorkKind.TURN, origin=origin))
    state.agent = Reporting(signs.expect_turn(state), turn)
    work.review(state)
    state.emit(effects.RouteOutput(event.request), effects.UpdateReservation())
    state.emit(effects.StartReport(turn, event.ended, event.request))


def end_report(state: State, event: events.ReportEnded) -> None:
    agent = state.agent
    if not isinstance(agent, Reporting):
        return
    is_news = state.failed is None and not agent.turn.is_stopped
    if event.error is not None and is_news:
        state.emit(effects.DropEcho(event.error))
        _explain_error(state, event.error)
    state.emit(effects.Then(events.ReportSettled()))


def leave_reporting(state: State, _event: events.ReportSettled) -> None:
    agent = state.agent
    if not isinstance(agent, Reporting) or state.closing is not None:
        return
    if state.now.has_died:  # which has its own notice
        state.agent = Idle()
        return
    inventory = state.inventory
    turn = agent.turn
    commands.adopt_trees(state, commands.assign_processes(state))
    calls = inventory.open_calls.items()
    inventory.open_calls = {key: call for key, call in calls if call.start.is_subagents}
    inventory.turn_number += 1
    inventory.items = [item for item in inventory.items if item is not turn]
    for item in inventory.unreported:
        if item.origin is turn.origin and turn.stop is not Stop.NONE:
            item.raise_stop(Stop.ABANDONED)
    signs.leave_prompt(state, agent.progress)
    work.review(state, 0.0)
    state.emit(effects.FlushMessage(), effects.Then(events.ReportPosted()))


def count_report(state: State, _event: events.ReportPosted) -> None:
    if state.unreported_turns and state.failed is None:
        state.emit(effects.PostNothing())
    state.emit(effects.UpdateReservation())
