"""A warm process is replaced when that helps, and only a loss is worth its work."""

import pytest

from corral.runner.acp.machine import prompts, restarts
from corral.runner.acp.machine.restarts import ProcessChanges
from tests.unit.runner.machine.agent import CLAUDE
from tests.unit.runner.machine.test_faults import Script


@pytest.mark.parametrize(
    ("changes", "when_idle", "with_work"),
    [
        (ProcessChanges(), False, False),
        (ProcessChanges(has_died=True), True, True),
        (ProcessChanges(has_lost_directory=True), True, True),
        (ProcessChanges(has_terminal_messages=True), True, False),
        (ProcessChanges(has_lost_server=True), True, False),
        (ProcessChanges(has_new_settings=True), True, False),
    ],
)
def test_a_change_replaces_the_process(changes, when_idle, with_work):
    claude = Script(CLAUDE)
    claude.answer()
    assert restarts.needs_restart(claude.look(), changes) == when_idle
    claude.answer("track_command")
    assert restarts.needs_restart(claude.look(), changes) == with_work


def test_an_ordinary_warm_turn_reads_no_processes():
    claude = Script(CLAUDE)
    claude.answer()
    assert not restarts.needs_scan(claude.look(), ProcessChanges(has_new_settings=True))
    assert restarts.needs_scan(claude.look(), ProcessChanges(has_terminal_messages=True))
    claude.answer("track_command")
    assert restarts.needs_scan(claude.look(), ProcessChanges())


def test_a_response_is_void_if_the_program_has_died_under_a_subagent():
    claude = Script(CLAUDE)
    claude.begin()
    assert not prompts.is_response_void(claude.state, has_died=True)
    claude.take("delegate")
    assert not prompts.is_response_void(claude.state, has_died=False)
    assert prompts.is_response_void(claude.state, has_died=True)
