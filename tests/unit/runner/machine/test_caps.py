"""A task that reaches its cost cap is stopped as by a person, once, and nobody pays for it."""

from collections import Counter
from functools import partial

import pytest

from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import events
from tests.unit.runner.machine.agent import CLAUDE, CODEX, TIMER_S
from tests.unit.runner.machine.test_faults import Script
from tests.unit.runner.machine.world import ViolationError, World


class Caps:
    """The shell's and the turn's part in a stop at a cap."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.payer = ""
        self.notices = Counter()

    def feed(self, event, on_done=lambda: None):
        if isinstance(event, events.PromptReady):
            event = event._replace(charged_task=event.request.origin.task)
        super().feed(event, on_done)

    def reach_cap(self):
        task = self.payer
        self.retries.discard(task)
        self._allow_reactions(task)
        self.feed(events.CapReached(task))
        if self.has_turn and not self.is_cancelling and self.request.origin.task == task:
            self.is_cancelling = True
            self.stopping.add(task)
            stop_rest = partial(self.feed, events.TurnCapped(task), partial(self._end_capped, task))
            self.feed(events.CancelRequested(events.CancelScope.REQUEST), stop_rest)

    def _end_capped(self, task):
        self.perform_PostCapNotice(task, ())
        self._end_turn()

    # ruff: noqa: N802

    def perform_ChargeTask(self, task):
        self.payer = task

    def perform_ReserveCapNotice(self, task, _items):
        self.stopping.add(task)
        self._allow_reactions(task)
        self.is_cancelling |= self.request is not None and self.request.origin.task == task

    def perform_PostCapNotice(self, task, _items):
        self.notices[task] += 1
        if self.notices[task] > 1:
            raise ViolationError(6, f"{task} has two notices of its cap")
        self._confirm_stop(task)


class CappedScript(Caps, Script):
    pass


class CappedWorld(Caps, World):
    def _list_outer_steps(self):
        steps = super()._list_outer_steps()
        is_spending = self.agent.turn or self.agent.list_alive(WorkKind.SUBAGENT)
        if is_spending and self.payer and not (self.sequences or self.responses):
            steps.append(self.reach_cap)
        return steps


@pytest.mark.parametrize("traits", [CLAUDE, CODEX], ids=["claude", "codex"])
def test_a_cap_between_turns_ends_the_tasks_work_with_one_notice(traits):
    script = CappedScript(traits)
    script.answer("run_command", "delegate")
    script.reach_cap()
    script.reach_cap()
    script.settle()
    assert not script.agent.list_alive()
    assert script.notices == {"task1": 1}


def test_a_task_that_has_finished_at_its_cap_gets_no_notice():
    script = CappedScript(CLAUDE)
    script.answer()
    script.reach_cap()
    script.settle()
    assert not script.notices
    assert script.state.closing is None


def test_a_cap_closes_the_tasks_question():
    script = CappedScript(CLAUDE)
    script.begin("ask")
    script.settle()
    assert script.question is not None
    script.reach_cap()
    script.settle()
    assert script.question is None
    assert script.notices == {"task1": 1}


def test_an_earlier_tasks_timer_outlives_a_cap_and_pays_for_its_own_turn():
    script = CappedScript(CLAUDE)
    script.answer("set_timer")
    script.begin("run_command")
    assert script.payer == "task2"
    script.reach_cap()
    script.settle()
    assert [job.task for job in script.agent.list_alive()] == ["task1"]
    script.fire_timers(script.now_s + TIMER_S / 2)
    assert script.payer == "task1"


def test_a_cap_ends_what_the_reaction_to_the_tasks_command_has_started():
    script = CappedScript(CLAUDE)
    script.answer("track_command", sender=b"bob")
    script.end(0)
    script.take("begin_turn", "finish")
    script.settle()
    script.begin("track_command", "finish")
    script.end(1)
    script.settle()
    script.take("begin_turn", "detach_command")
    assert script.payer == "task2"
    script.reach_cap()
    script.settle()
    assert not script.agent.list_alive()


def test_the_rules_hold_in_a_few_orders_with_caps():
    for seed in range(100):
        CappedWorld(seed).run()


def test_an_own_turn_that_fails_during_the_caps_cancel_adds_no_notice():
    script = CappedScript(CLAUDE)
    script.begin()
    script.reach_cap()
    script.take("track_command", "fail")
    script.agent.end_job(script.agent.list_alive()[0])
    script.take("read_response", "begin_turn", "fail")
    script.settle()
    assert script.notices == {"task1": 1}


@pytest.mark.suite("full")
def test_the_rules_hold_in_four_thousand_orders_with_caps():
    for seed in range(4000):
        CappedWorld(seed).run()
