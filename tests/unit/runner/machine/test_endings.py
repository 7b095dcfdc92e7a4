"""Who learns that background work has ended: the agent in a report, or the person in a notice."""

from dataclasses import replace

import pytest

from corral.core.wire.chats import Chat
from corral.runner.acp.machine import events, own_turns
from corral.runner.acp.machine.state import Settings
from tests.unit.runner.machine.agent import CODEX
from tests.unit.runner.machine.test_faults import Script

WAIT_S = 5  # for one poll to see an end, and for a later one to tell of it


class Listener(Script):
    """`told` has each report and notice, with the number of its jobs."""

    def __init__(self):
        super().__init__(CODEX)
        self.told = []
        self.is_scheduled = False
        self.is_in_terminal = False

    def _admit(self, request):
        chat = Chat("room", task=request.origin.task, unprompted=self.is_scheduled)
        super()._admit(replace(request, chat=chat.encode().encode()))

    # ruff: noqa: N802

    def perform_CheckEndings(self, ended):
        return events.EndingsChecked(ended, self.is_in_terminal)

    def perform_PostEndings(self, ended, request, remark):
        self.told.append((remark or "notice", len(ended)))
        super().perform_PostEndings(ended, request, remark)

    def perform_StartReport(self, turn, ended, request):
        self.told.append(("report", len(ended)))
        super().perform_StartReport(turn, ended, request)


@pytest.mark.parametrize("cause", ["", "setting", "schedule", "new", "failure", "terminal"])
def test_the_person_is_told_where_no_wake_is_allowed(cause):
    codex = Listener()
    codex.state.settings = Settings(True, cause != "setting", 90, 86_400)
    codex.is_scheduled = cause == "schedule"
    codex.is_in_terminal = cause == "terminal"
    codex.answer("detach_command")
    codex.wait(WAIT_S)
    if cause == "new":
        codex.take("stop_loops")
    if cause == "failure":
        codex.begin("fail")
    codex.settle()
    codex.end(0)
    codex.wait(WAIT_S)
    assert codex.told == [("notice" if cause else "report", 1)]


@pytest.mark.parametrize(("gap_s", "counts"), [(1.4, [2]), (1.6, [1, 1])])
def test_work_that_ends_together_is_told_together(gap_s, counts):
    codex = Listener()
    codex.is_in_terminal = True
    codex.answer("detach_command", "detach_command")
    codex.wait(WAIT_S)
    codex.end(0)
    codex.feed(events.PollTimerFired())
    codex.wait(gap_s)
    codex.feed(events.PollTimerFired())
    codex.end(1)
    codex.wait(WAIT_S)
    assert [count for _, count in codex.told] == counts


def test_a_task_wakes_the_agent_five_times():
    codex = Listener()
    codex.answer(*["detach_command"] * 7)
    codex.wait(WAIT_S)
    for number in range(7):
        codex.end(number)
        codex.wait(WAIT_S)
        if codex.agent.prompts:
            codex.take("begin_turn", "finish")
            codex.settle()
    assert [kind for kind, _ in codex.told] == [*["report"] * 5, own_turns.EXHAUSTED, "notice"]
