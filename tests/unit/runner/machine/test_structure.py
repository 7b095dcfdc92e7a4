"""Every event has a rule, every effect has a performer, and only the machine writes its state."""

import re
from pathlib import Path
from typing import get_args

from corral.runner.acp.machine import effects, events, transitions

MACHINE = Path(transitions.__file__).parent
SHELL = [*MACHINE.parent.rglob("*.py"), *MACHINE.parents[1].glob("runs/*.py")]
SHELL_TEXT = "".join(file.read_text() for file in SHELL if file.parent != MACHINE)


def list_tuples(module):
    classes = [one for one in vars(module).values() if isinstance(one, type)]
    return {one for one in classes if issubclass(one, tuple) and one.__module__ == module.__name__}


def test_every_event_has_a_rule():
    values = {events.AgentTraits, events.Cancel, events.StopOrder}
    assert list_tuples(events) - values == set(transitions.RULES)


def test_every_effect_is_performed():
    assert list_tuples(effects) == set(get_args(effects.Effect))
    named = set(re.findall(r"effects\.(\w+)", SHELL_TEXT))
    assert {effect.__name__ for effect in list_tuples(effects)} <= named


def test_the_shell_assigns_to_no_part_of_the_state():
    owners = r"(?:state|status|inventory)\.[\w.]+|item\.(?:stop|origin|text|is_\w+|wakes_agent)"
    assert not re.findall(rf"\b(?:{owners}) [|+-]?= .*", SHELL_TEXT)
