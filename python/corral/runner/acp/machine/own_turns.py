"""Follow what the agent does without a request, and report on work that has ended.

A *report* is a prompt of the runner's own. It counts as a turn of the agent's: its text is late
output, its questions are asked late, and it ends with its task's other work.
"""

from collections.abc import Sequence
from typing import Final

from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import commands, effects, events, signs, work
from corral.runner.acp.machine.items import Item, StopState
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
    """Update what is known to run, once the agent completes a message outside a request.

    A message with text counts as the agent's reaction to the commands and subagents that have
    ended.
    """
    commands.scan(state, 0.0 if event.has_answer else REPORT_GRACE_S)
    if event.has_answer and not state.traits.reports_all_calls:
        state.inventory.endings.take()  # an unknown agent may have reacted by itself


def record_output(state: State, event: events.OutputStored) -> None:
    """Remember the last message posted outside a request, and whether it told of a failure.

    That is the failure of a turn that the agent has started without a prompt.
    """
    result = event.result
    state.posted_s = state.now.mono_s
    if result.outcome == RunOutcome.COMPLETED:
        state.unreported_turns = 0
    if not event.is_message:
        return
    state.posted_failure = None
    if result.outcome == RunOutcome.AGENT_ERROR:
        state.posted_failure = (result.failure.kind, result.failure.resets_at_ms)
        state.failed_origin = state.cause
    elif state.awaits_retry and _is_reply(result):
        state.emit(effects.StoreOwnReply())


def _is_reply(result: RunResult) -> bool:
    """Whether a result is a successful reply, and not the word that means "post nothing"."""
    text = result.reply.decode(errors="replace")
    return result.outcome == RunOutcome.COMPLETED and not is_quiet_word(text)


def report_silent_turns(state: State) -> None:
    """Post an invisible reply if the agent has run several unprompted turns in silence.

    Budgets and access are checked at each post, so silent turns would otherwise escape both.
    """
    is_due = state.now.mono_s >= state.posted_s + SILENT_TURNS_MAX_S
    if is_due and state.unreported_turns > 1:  # the newest may yet post
        state.emit(effects.PostQuietReply())


def rescan_work(state: State) -> None:
    """Update the list of background commands between turns, and the notice for a kill.

    That stored notice tells the chat what was lost if the runner is killed.
    """
    commands.scan(state, REPORT_GRACE_S)
    state.emit(effects.UpdateKillNotice())


# ------------------------------------------------------------ failures


def report_failure(state: State, sign: TurnFailed) -> None:
    """Tell the chat when the agent says that a turn which it began unprompted has failed.

    A prompt's failure needs no notice here, because its response has the error.
    """
    follows_error = isinstance(state.agent, Trailing) and state.failed_origin is not None
    is_about_prompt = state.request.expects_failure or follows_error
    if is_about_prompt and not sign.is_own:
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
    """Treat an unprompted turn as failed if its calls' automatic approval review has failed."""
    state.emit(effects.StoreUnfinished(state.cause.task))
    _explain_error(state, event.error)


def _explain_error(state: State, error: str | AgentError) -> None:
    """Post the pending output, and ask for the text of a failed unprompted turn's notice."""
    state.emit(effects.FlushMessage(), effects.ExplainError(error, state.cause.task))


def post_failure(state: State, event: events.FailureExplained) -> None:
    """Post the notice of a failed unprompted turn, and fail the requests that waited for it.

    The notice is held back while a prompt runs, and dropped if it repeats the last message.
    """
    failure = event.notice.failure
    if state.is_capped(state.cause):  # the proxy has refused its call, and the agent blames that
        if not state.is_claimed and state.take_untold_cap(state.cause.charged_task):
            state.emit(effects.PostCapNotice(state.cause.charged_task, ()))
        return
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
    """Once the agent is idle, check who must be told of one request's ended background commands."""
    inventory = state.inventory
    if isinstance(state.agent, OwnPrompt) or inventory.list_items(WorkKind.TURN, WorkKind.GOAL):
        return
    if state.is_interrupted or not inventory.endings.are_due(state.now.wall_ms):
        return
    origin = inventory.endings.items[0].origin
    ended = inventory.endings.take(lambda item: item.origin.shares_task(origin))
    state.emit(effects.CheckEndings(ended))


def report_endings(state: State, event: events.EndingsChecked) -> None:
    """Tell the agent, or else the person, that background commands or subagents have ended."""
    ended = event.unread
    if not ended:
        state.emit(effects.UpdateKillNotice())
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
    """Whether the agent may be prompted about these ended commands, instead of the person told."""
    if not state.settings.auto_continue or request.origin.unprompted:
        return False
    if isinstance(state.agent, CommandsOnly) or state.is_capped(ended[0].origin):
        return False
    for item in ended:
        if item.stop is not StopState.NONE or item.origin.asked_ms <= state.retired_ms:
            return False
    # After a failure, only its retry or a person may continue the conversation.
    return state.failed_origin is None


def _post_endings(state: State, ended: Sequence[Item], remark: str = "") -> None:
    """Tell the person now, and the model with its next prompt, that these commands have ended."""
    request = ended[0].origin.request
    state.emit(effects.NoteEndings(ended), effects.PostEndings(ended, request, remark))


def begin_report(state: State, event: events.ReportReady) -> None:
    """Start a turn in which the agent is told that its background commands have ended."""
    origin = event.ended[0].origin
    state.background_origin = origin
    state.last_cause = origin
    state.unreported_turns += 1
    turn = work.add_item(state, Item(kind=WorkKind.TURN, origin=origin))
    state.agent = Reporting(signs.expect_turn(state), turn)
    work.refresh(state)
    state.emit(effects.RouteOutput(event.request), effects.UpdateKillNotice())
    state.emit(effects.StartReport(turn, event.ended, event.request))


def end_report(state: State, event: events.ReportEnded) -> None:
    """Post the error, if any, of the turn that told the agent of ended background commands.

    Nothing is posted if that turn was stopped, or the request behind it has failed already.
    """
    agent = state.agent
    if not isinstance(agent, Reporting):
        return
    needs_notice = state.failed_origin is None and not agent.turn.is_stopped
    if event.error is not None and needs_notice:
        state.emit(effects.DropEcho(event.error))
        _explain_error(state, event.error)
    state.emit(effects.Then(events.ReportSettled()))


def leave_reporting(state: State, _event: events.ReportSettled) -> None:
    """End the turn that told the agent of ended background commands.

    What that turn has started is tracked as running in the background.
    """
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
        if item.origin is turn.origin and turn.stop is not StopState.NONE:
            item.raise_stop(StopState.ABANDONED)
    signs.leave_prompt(state, agent.progress)
    work.refresh(state, 0.0)
    state.emit(effects.FlushMessage(), effects.Then(events.ReportPosted()))


def post_report_cost(state: State, _event: events.ReportPosted) -> None:
    """Post an invisible reply if the agent was told of ended commands, and wrote nothing.

    The turn and its cost are then still counted.
    """
    if state.unreported_turns and state.failed_origin is None:
        state.emit(effects.PostQuietReply())
    state.emit(effects.UpdateKillNotice())
