"""Single rules of the state machine: one state, one event, and what follows."""

import pytest

from corral.core.wire.chats import Chat
from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import cancels, effects, events, waits
from corral.runner.acp.machine.events import CancelScope
from corral.runner.acp.machine.snapshot import Snapshot
from corral.runner.acp.machine.state import (
    Cancelled,
    Cancelling,
    CloseStep,
    Closing,
    Confirming,
    Ended,
    Preparing,
    Running,
    Withdrawn,
)
from corral.runner.acp.machine.transitions import apply_event
from tests.unit.runner.machine.agent import CLAUDE
from tests.unit.runner.machine.test_faults import claude
from tests.unit.runner.machine.world import MESSAGE, OVERLOAD, build_request

__all__ = ["claude"]
REQUEST = build_request("turn", "next", b"ada")


def apply(script, event):
    """Return the event's effects, and perform none of them."""
    return apply_event(script.state, event, Snapshot(script.now_s, script.now_ms))


def has_effect(emitted, kind):
    return any(isinstance(effect, kind) for effect in emitted)


def closes_agent(emitted):
    followers = [effect.event for effect in emitted if isinstance(effect, effects.Then)]
    return has_effect(followers, events.CloseRequested)


# ------------------------------------------------------------ cancels


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (Preparing(), Withdrawn),
        (Confirming(), Withdrawn),
        (Running(), Cancelling),
        (Ended("end_turn"), Cancelled),
    ],
    ids=lambda value: "" if isinstance(value, type) else type(value).__name__,
)
def test_a_cancel_marks_a_request_in_every_phase(claude, before, after):
    claude.state.request.phase = before
    apply(claude, events.CancelRequested(CancelScope.REQUEST))
    assert isinstance(claude.state.request.phase, after)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_an_approval_does_not_revive_a_request_that_was_cancelled_meanwhile(claude, is_cancelled):
    apply(claude, events.RequestAccepted(b"ada", Chat()))
    apply(claude, events.ConfirmationAsked())
    assert isinstance(claude.state.request.phase, Confirming)
    if is_cancelled:
        apply(claude, events.CancelRequested(CancelScope.REQUEST))
    apply(claude, events.ConfirmationEnded())
    assert isinstance(claude.state.request.phase, Withdrawn if is_cancelled else Preparing)


@pytest.mark.parametrize(
    ("earlier_steps", "scope", "can_restore", "closes"),
    [
        ((), CancelScope.REQUEST, True, True),
        ((), CancelScope.OWN_TURN, True, False),
        ((), CancelScope.REQUEST, False, False),
        (("track_command",), CancelScope.REQUEST, True, False),
    ],
    ids=["closed", "own_turn", "session_would_be_lost", "earlier_work_would_be_lost"],
)
def test_a_cancel_closes_the_agent_to_end_a_timer_only_if_nothing_else_is_lost(
    claude, earlier_steps, scope, can_restore, closes
):
    claude.answer(*earlier_steps)
    claude.answer("set_timer")
    claude.state.traits = CLAUDE._replace(can_restore=can_restore)
    assert closes_agent(apply(claude, events.CancelFinished(scope))) == closes


@pytest.mark.parametrize("has_delegated", [False, True])
def test_only_a_request_that_has_delegated_may_go_on_unseen(claude, has_delegated):
    claude.answer()
    claude.state.request.has_delegated = has_delegated
    assert cancels.may_go_on_unseen(claude.state) == has_delegated


@pytest.mark.parametrize(("step", "is_told"), [("delegate", True), ("set_timer", False)])
def test_only_a_subagents_session_is_cancelled(claude, step, is_told):
    claude.begin(step)
    [item] = claude.state.inventory.reported
    item.sign = item.sign._replace(is_session=is_told)
    emitted = apply(claude, events.CancelRequested(CancelScope.REQUEST))
    assert has_effect(emitted, effects.CancelSubagents) == is_told


# ------------------------------------------------------------ prompts


def test_a_follow_up_is_sent_once(claude):
    claude.begin()
    apply(claude, events.FollowUpQueued(REQUEST))
    assert claude.state.request.follow_up == REQUEST
    apply(claude, events.FollowUpTaken())
    assert claude.state.request.follow_up is None


def test_taking_a_follow_up_leaves_a_cancelled_request_cancelled(claude):
    claude.begin()
    apply(claude, events.CancelRequested(CancelScope.REQUEST))
    apply(claude, events.FollowUpTaken())
    assert claude.state.request.is_cancelled


def test_only_a_prompt_that_has_run_ends_a_series_of_failures(claude):
    claude.state.failure_count = 1
    apply(claude, events.RequestAccepted(b"ada", Chat()))
    apply(claude, events.PromptEnded("end_turn"))  # such as a change of settings
    assert claude.state.failure_count == 1
    claude.answer()
    assert claude.state.failure_count == 0


@pytest.mark.parametrize(("result", "count"), [("end_turn", 1), (OVERLOAD, 0)])
def test_a_held_notice_follows_a_reply_once_but_not_another_failure(claude, result, count):
    claude.begin()
    claude.state.held_notice = MESSAGE
    apply(claude, events.PromptEnded(result))
    emitted = [*apply(claude, events.TurnEnded()), *apply(claude, events.TurnEnded())]
    assert sum(isinstance(effect, effects.PostNotice) for effect in emitted) == count


def test_a_prompts_end_closes_its_open_calls(claude):
    claude.begin("run_command")
    assert claude.state.inventory.open_calls
    apply(claude, events.PromptEnded("end_turn"))
    assert not claude.state.inventory.open_calls


@pytest.mark.parametrize(
    ("usage", "splits"),
    [
        ([events.UsageArrived(ends_own_cycle=True)], True),
        ([events.UsageArrived()], False),
        (
            [
                events.UsageArrived(has_answer=True),
                events.UsageArrived(ends_own_cycle=True),
            ],
            True,
        ),
        (
            [
                events.UsageArrived(has_cost=True, has_answer=True),
                events.UsageArrived(ends_own_cycle=True),
            ],
            False,
        ),
    ],
    ids=["own_cycle", "no_cycle", "after_text", "after_the_prompts_cycle"],
)
def test_an_own_cycles_text_is_split_from_the_reply_that_follows(claude, usage, splits):
    claude.begin()
    for event in usage:
        apply(claude, event)
    emitted = apply(claude, events.UpdateArrived({}, "agent_message_chunk"))
    assert has_effect(emitted, effects.SplitReply) == splits


# ------------------------------------------------------------ between prompts


def begin_own_turn(script, *steps):
    script.answer("track_command", *steps)
    script.end(0)
    script.take("begin_turn")
    assert script.state.inventory.list_items(WorkKind.TURN)


def test_a_request_waits_for_an_own_turn_unless_a_question_is_open(claude):
    begin_own_turn(claude)
    assert waits.must_wait(claude.look(), REQUEST)
    claude.open_question(is_late=True)
    assert not waits.must_wait(claude.look(), REQUEST)


def test_a_request_does_not_wait_for_an_own_turn_with_a_subagent(claude):
    begin_own_turn(claude, "delegate")
    assert not waits.must_wait(claude.look(), REQUEST)


def test_an_ended_command_explains_a_turn_only_for_a_moment(claude):
    claude.answer("track_command")
    claude.end(0)
    claude.wait(0.5)
    assert claude.look().pending_trigger is not None
    claude.now_s += 10
    assert claude.look().pending_trigger is None


@pytest.mark.parametrize(("limit_s", "is_refused"), [(1, True), (86_400, False)])
def test_a_timer_is_refused_if_it_is_due_after_the_background_limit(claude, limit_s, is_refused):
    refusals = []
    claude.perform_RefuseTimer = refusals.append
    claude.state.settings = claude.state.settings._replace(background_timeout_s=limit_s)
    claude.begin("set_timer")
    assert bool(refusals) == is_refused


@pytest.mark.parametrize(
    ("before", "after"),
    [(CloseStep.EXITING, CloseStep.STOPPING), (CloseStep.KILLING, CloseStep.KILLING)],
)
def test_an_expected_close_moves_a_shutdown_forward_and_never_back(claude, before, after):
    claude.state.closing = Closing(before)
    apply(claude, events.CloseRequested(is_expected=True))
    assert claude.state.closing.step is after
