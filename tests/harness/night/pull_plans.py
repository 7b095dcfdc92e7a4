"""What a seed chooses for a night whose task opens a pull request. No I/O.

The follow-up turns are the tasks `fixa`, `fixb` and so on.
"""

import random

from tests.harness.night import plans
from tests.harness.night.plans import MANNERS, Moment, Plan, Scene

FIXABLE = ("failure", "review", "conflict")
FORGE_EVENTS = (*FIXABLE, "visit", "success", "approval", "merge")
FOLLOW_UPS = tuple(f"fix{letter}" for letter in "abcdefghijklmnop")
FIRST_PUSH = "fixa_push"
AGAIN = "again"  # a person's request that pushes to the pull request
REPLY_STOP = "!stop in reply"
GUEST_ENTERS = "guest enters"
START = "start"  # of what a shared kill has hit
TURNS_MAX = 5
# That many seeds in a row have the same manner and shared kill, so that they can run together.
BATCH = 12

# A repeated entry is likelier.
_KILLS = ("", *plans.SHARED_KILLS, *plans.RELAY_KILLS)
_STEPS = (("main_open", "main_build", "main_push"), ("main_push", "main_lint"))
_EVENTS = (*FIXABLE, *FIXABLE, "visit", "visit", "success", "success", "approval")
_IN_TURN = (*["!stop"] * 3, "limit", "limit", "outage", "queued", *plans.OWN_KILLS, "", "")
_WHILE_WAITING = ("!stop", "!stop", "!new", "", "")
_WHEN_CALM = (REPLY_STOP, REPLY_STOP, AGAIN, "!new", "", "")


def draw_plan(seed: int) -> Plan:
    rng = random.Random(seed)
    batch = seed // BATCH
    steps = rng.choice(_STEPS)
    scenes = []
    if rng.random() < 0.5:
        scenes += _draw_turn(rng, steps[1], ("guest",))
    scenes.append(Scene(Moment.REPLIED, (rng.choice(FIXABLE), *_draw_events(rng, 0, 0, 1))))
    if rng.random() < 0.6:
        scenes += _draw_turn(rng, FIRST_PUSH, (REPLY_STOP, "merge"))
    scenes += _draw_calm(rng, scenes)
    if kill := _KILLS[batch % len(_KILLS)]:
        index = rng.randrange(len(scenes))
        events = (*scenes[index].events, kill, *_draw_events(rng, 0, 1, 2), START)
        scenes[index] = scenes[index]._replace(events=events)
    eventful = tuple(scene for scene in scenes if scene.events)
    return Plan(seed, MANNERS[batch % 2], steps, eventful, has_pull=True)


def _draw_events(rng: random.Random, *counts: int) -> tuple[str, ...]:
    events = rng.choices(_EVENTS, k=rng.choice(counts))
    return tuple(dict.fromkeys(events))


def _draw_action(rng: random.Random, choices: tuple[str, ...]) -> tuple[str, ...]:
    action = rng.choice(choices)
    return (action,) if action else ()


def _draw_turn(rng: random.Random, step: str, more_actions: tuple[str, ...]) -> list[Scene]:
    """Return what happens in a turn, and in the wait for its retry."""
    moment = rng.choice((Moment.COMMAND, Moment.BETWEEN))
    action = _draw_action(rng, _IN_TURN + more_actions)
    scenes = [Scene(moment, _draw_events(rng, 0, 1, 1, 2) + action, step)]
    if set(action) & {*plans.CURABLE, *plans.OWN_KILLS}:
        choices = (*_WHILE_WAITING, REPLY_STOP) if step == FIRST_PUSH else _WHILE_WAITING
        scenes.append(Scene(Moment.WAIT, _draw_events(rng, 0, 1) + _draw_action(rng, choices)))
    return scenes


def _draw_calm(rng: random.Random, earlier: list[Scene]) -> list[Scene]:
    """Return the scenes that each begin once all earlier events are reported."""
    groups = [_draw_action(rng, _WHEN_CALM) + _draw_events(rng, 1, 2)]
    events = {*groups[0], *(event for scene in earlier for event in scene.events)}
    if events & {"!stop", REPLY_STOP}:
        if rng.random() < 0.5:
            groups += [(AGAIN,), (rng.choice(FIXABLE),)]
        elif set(groups[0]).isdisjoint(FIXABLE):
            groups.append(("review",))
    elif "approval" not in events and rng.random() < 0.12:
        groups += [("failure",)] * TURNS_MAX
    ending = rng.random()
    if ending < 0.1 and "guest" not in events:
        groups.append((GUEST_ENTERS, rng.choice(FIXABLE)))
    elif ending < 0.3:
        groups.append((*_draw_events(rng, 0, 1), "merge"))
    return [Scene(Moment.CALM, group) for group in groups]
