"""The faults that seeded orders have found, each as its shortest order."""

import pytest

from corral.core.wire.chats import Chat
from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import events
from corral.runner.acp.machine.state import Settings
from tests.unit.runner.machine.agent import CLAUDE, CODEX, TIMER_S, Agent, Job, ModelTurn
from tests.unit.runner.machine.world import World


class Script(World):
    """A world in which the test chooses each step. Tasks are `task1`, `task2` and so on."""

    def __init__(self, traits):
        super().__init__(seed=0)
        self.state.settings = Settings(True, True, 90, 86_400)
        self.agent = Agent(self, traits)

    def begin(self, *steps, sender=b"ada"):
        """Send a new task, and let the model take these steps."""
        task = f"task{len(self.senders) + 1}"
        self.senders[task] = sender
        self._prepare(task, is_retry=False)
        self.agent.begin_turn()
        self.take(*steps)

    def take(self, *steps):
        for step in steps:
            self._do(getattr(self.agent, step, None) or getattr(self, f"_{step}"))

    def settle(self):
        """Deliver what is on its way. The model takes no step, and no turn begins."""
        while steps := [step for step in self._list_inner_steps() if self._is_delivery(step)]:
            self._do(steps[0])
        if self.agent.unsent or (self.agent.turn and self.agent.turn.is_cancelled):
            self.take("send_next" if self.agent.unsent else "confirm_cancel")
            self.settle()

    def _is_delivery(self, step):
        return getattr(step, "func", step) in (self.resume, self._read_response)

    def answer(self, *steps, **fields):
        self.begin(*steps, "finish", **fields)
        self.settle()

    def stop_without_waiting(self, task):
        self._stop_task(task)

    def stop(self, task):
        self._stop_task(task)
        self.settle()

    def wait(self, seconds):
        self.fire_timers(self.now_s + seconds)
        self.settle()

    def end(self, number):
        job = self.agent.jobs[number]
        self.agent.end_job(job)
        return job


@pytest.fixture
def claude():
    return Script(CLAUDE)


@pytest.fixture
def codex():
    return Script(CODEX)


def test_a_command_that_is_faster_than_the_cancel_causes_no_report(codex):
    codex.begin("cancel_request", "detach_command", "finish", "read_response")
    codex.settle()
    codex.wait(10)
    assert [job.end for job in codex.agent.jobs] == ["killed"]
    assert codex.agent.prompts == []


def test_a_command_that_is_faster_than_the_stop_of_an_own_turn_is_ended(claude):
    claude.answer("set_timer")
    claude.answer("track_command")
    claude.end(1)
    claude.take("begin_turn")
    claude.stop_without_waiting("task2")
    claude.agent.jobs.append(Job(WorkKind.COMMAND, "late", "task2", 90, claude.agent.turn))
    claude.fire_timers(claude.now_s + 1)
    claude.wait(5)
    assert claude.agent.jobs[-1].end == "killed"


def test_work_that_has_ended_before_a_cancel_starts_no_turn_after_it(claude):
    claude.begin("track_command")
    claude.end(0)
    claude.take("cancel_request")
    claude.settle()
    claude.take("begin_turn")
    assert claude.agent.turn.is_cancelled


def test_a_reaction_that_overtakes_the_response_to_a_cancel_is_cancelled(claude):
    claude.begin("track_command", "cancel_request")
    claude.resume(claude.sequences[0])
    claude.take("confirm_cancel", "begin_turn", "read_response")
    assert claude.agent.turn.is_cancelled


@pytest.mark.parametrize("has_wanted_news", [False, True])
def test_a_reaction_without_a_start_is_cancelled_unless_it_has_other_news(claude, has_wanted_news):
    claude.answer("track_command")
    claude.begin("track_command")
    if has_wanted_news:
        claude.end(0)
    claude.take("cancel_request")
    claude.resume(claude.sequences[0])
    claude.take("confirm_cancel")
    claude.agent.unsent.clear()  # Claude goes on without becoming idle
    claude.agent.turn = ModelTurn("own", "task2", list(claude.agent.news))
    claude.take("read_response")
    while claude.sequences:
        claude.resume(claude.sequences[0])
    assert claude.agent.turn.is_cancelled is not has_wanted_news


def test_a_stopped_timer_that_must_outlive_its_stop_gets_no_turn(claude):
    claude.answer("delegate")
    claude.answer("set_timer")
    claude.stop("task2")
    claude.wait(TIMER_S + 100)
    claude.end(1)
    assert claude.agent.turn.is_cancelled


def test_a_stop_cancels_its_tasks_own_turn_although_another_person_approves_its_calls(claude):
    claude.answer("track_command")
    claude.answer("set_timer", sender=b"bob")
    claude.end(0)
    claude.take("begin_turn")
    claude.stop_without_waiting("task1")
    assert claude.agent.turn.is_cancelled


def test_a_failed_turn_counts_for_the_task_whose_command_ended_during_its_prompt(claude):
    claude.answer("detach_command")
    claude.begin("track_command")
    claude.end(1)
    claude.take("fail")
    claude.settle()
    claude.take("begin_turn", "fail")
    assert claude.retries == {"task2"}


def test_an_end_on_which_claude_has_yet_to_report_is_told_if_a_stop_ends_its_program(claude):
    claude.answer("set_timer", "track_command")
    tests = claude.end(1)
    claude.take("stop_loops")
    claude.settle()
    assert (claude.is_closed, tests.times_told) == (True, 1)


def test_an_end_during_a_later_tasks_failure_is_told_if_the_agent_is_closed(claude):
    claude.answer("delegate")
    claude.begin()
    helper = claude.end(0)
    claude.take("fail")
    claude.settle()
    assert (claude.is_closed, helper.times_told) == (True, 1)


def test_a_call_that_has_lost_its_program_does_not_keep_the_conversation_open(claude):
    claude.answer("set_timer", "track_command")
    claude.end(1)
    claude.take("begin_turn", "run_command", "stop_loops")
    claude.settle()
    claude.agent.jobs[-1].end = "finished"
    claude.wait(200)
    assert claude.is_closed


def test_a_timer_that_is_due_during_a_long_prompt_is_still_awaited(claude):
    claude.answer("set_timer")
    claude.begin()
    claude.wait(600)
    claude.take("finish")
    claude.settle()
    assert [item.kind for item in claude.state.inventory.items] == [WorkKind.TIMER]


def test_the_cancel_of_a_request_that_was_not_sent_spares_the_previous_ones_timer(claude):
    claude.answer("set_timer")
    claude.feed(events.Claimed())
    claude.feed(events.RequestAccepted(b"bob", Chat()))
    claude.feed(events.CancelRequested(events.CancelScope.REQUEST))
    claude.feed(events.PromptEnded("cancelled"))
    claude.settle()
    assert claude.state.closing is None


def test_a_stopped_timer_that_a_long_prompt_has_delayed_gets_no_turn(claude):
    claude.answer("delegate")
    claude.answer("set_timer")
    claude.stop("task2")
    claude.begin()
    claude.wait(600)
    claude.take("finish")
    claude.settle()
    claude.wait(3)
    claude.end(1)
    assert claude.agent.turn.is_cancelled
