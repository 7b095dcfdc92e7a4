"""A wake never answers a dialog, submits a draft, cuts off a turn or enters a password."""

from dataclasses import replace

import pytest

from corral.tamq.terminal.base import Outcome
from corral.tamq.terminal.injector import Injector, Snapshot
from corral.tamq.terminal.process import LineMode
from corral.tamq.terminal.profiles import PLAIN
from corral.tamq.terminal.screen import from_rows
from tests.unit.tamq.terminal.test_injector import WAKE, Agent, QuickClock, inject


@pytest.mark.parametrize("event", ["type", "dialog", "work", "copy", "exit"])
@pytest.mark.parametrize("looks", [0, 1, 2], ids=["before-paste", "after-paste", "before-enter"])
def test_a_change_in_the_session_prevents_enter(event, looks):
    agent = Agent([""] * looks + [event])
    injection = inject(agent)
    assert injection.outcome is not Outcome.INJECTED
    assert (injection.enters, agent.pasted) == (0, 1 if looks else 0)


def test_a_body_cannot_press_keys():
    controls = "".join(map(chr, [*range(0x20), *range(0x7F, 0xA0)]))
    agent = Agent([])
    inject(agent, replace(WAKE, body=controls))
    assert set(agent.submitted[0]) & set(controls) == {"\t", "\n"}


def test_an_ignored_enter_is_no_delivery():
    assert inject(Agent([], swallow=100)).outcome is Outcome.NOT_SUBMITTED


async def test_nothing_is_typed_at_a_password_prompt():
    agent = Agent([])
    hidden = LineMode(canonical=True, echo=False)
    agent.frame = lambda: Snapshot(screen=from_rows([""], 0, 0), mode=hidden)
    injection = await Injector(agent, PLAIN, QuickClock()).inject(WAKE)
    assert (injection.reason, agent.pasted) == ("no_echo", 0)
