"""What a seed chooses: a task's steps, and the faults and actions that meet it. No I/O.

A step's name is its task and its kind, as in `main_push`.
"""

import random
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

MANNERS = ("claude", "codex")
CURABLE = ("throttle", "limit", "outage", "cut")
REFUSALS = (*CURABLE, "incurable")
OWN_KILLS = ("kill program", "kill adapter")
SHARED_KILLS = ("kill runner", "kill everything", "restart")  # they hit every conversation
KILLS = (*OWN_KILLS, *SHARED_KILLS)
RELAY_KILLS = ("kill bridge", "kill gateway", "kill daemon")  # shared too, but they end no turn

SERVER = "earlier_server"
TESTS = "main_tests"
PREVIEW = "main_preview"  # a server that the agent ends by itself, in the step HALT
HALT = "main_halt"
REPORT = "main_report"  # runs if the agent learns of the tests' end after its reply
DELEGATED = "main_review"  # a subagent runs it, as the task `helper`, while the agent waits
BACKGROUND = (SERVER, TESTS, PREVIEW)
EARLIER_TIMER = "earlier_timer"
TIMER = "main_timer"
TIMERS = (
    EARLIER_TIMER,
    TIMER,
)  # a plan has at most one, because Claude's second replaces its first
OTHER_TASKS = {
    "queued": ["queued_push"],
    "guest": ["guest_look"],
    "again": ["again_push"],
    "later": ["later_look"],
    "schedule": ["schedule_look"],
    "helper": [DELEGATED],
}
TESTS_END = "tests end"
TIMER_FIRES = "timer fires"


class Moment(StrEnum):
    COMMAND = "inside a command"
    BETWEEN = "between calls"
    WAIT = "during a wait"
    RETRY = "as a retry starts"
    REPLIED = "after the reply"
    CALM = "once all is reported"


class Scene(NamedTuple):
    """Events that follow one another at one moment, which may be in or before a `step`."""

    moment: Moment
    events: tuple[str, ...]
    step: str = ""

    def __str__(self) -> str:
        place = f" ({self.step})" if self.step else ""
        return f"{self.moment}{place}: {', '.join(self.events)}"


@dataclass(frozen=True)
class Plan:
    """One night in one room. `earlier` has the steps of a task that is answered first."""

    seed: int
    manner: str
    steps: tuple[str, ...]
    scenes: tuple[Scene, ...]
    earlier: tuple[str, ...] = ()
    has_pull: bool = False  # its task opens a pull request

    @property
    def events(self) -> list[str]:
        return [event for scene in self.scenes for event in scene.events]

    @property
    def shared_kill(self) -> str:
        return next((event for event in self.events if event in SHARED_KILLS + RELAY_KILLS), "")

    def __str__(self) -> str:
        scenes = "; ".join(map(str, self.scenes))
        return f"seed {self.seed}, {self.manner}: {' '.join(self.earlier + self.steps)}; {scenes}"


# A repeated entry is likelier.
_FAULTS = (*CURABLE, "limit", "outage", "incurable", *KILLS)
_WHILE_RUNNING = (
    *["queued"] * 4,
    *("guest", "schedule", "!status", "!now", "edit", "!stop", TESTS_END),
)
_WHILE_WAITING = (
    *["!stop", TESTS_END, TIMER_FIRES] * 3,
    "schedule",
    *("recovery", "later", "edit", "!retry", "!new", "!status", "kill adapter", "kill everything"),
)
_AT_RETRY = ("!stop", "!retry", "!status", "edit", TESTS_END)
_AFTER_REPLY = ("!stop", "!new", "later", "limit", "outage", "kill program", "restart")


def draw_plan(seed: int, manner: str = "") -> Plan:
    """No event comes twice, and no plan has more kills than a task is promised to survive."""
    rng = random.Random(seed)
    manner = manner or MANNERS[seed % 2]
    steps = _draw_steps(rng, manner)
    earlier = (SERVER,) if rng.random() < 0.2 else ()
    if manner == "claude" and TIMER not in steps and rng.random() < 0.25:
        earlier += (EARLIER_TIMER,)
    spent = set() if TESTS in steps else {TESTS_END}
    if set(TIMERS).isdisjoint(earlier + steps):
        spent.add(TIMER_FIRES)

    def draw_events(choices: tuple[str, ...], count: int) -> tuple[str, ...]:
        events = []
        for _ in range(count):
            left = [choice for choice in choices if choice not in spent]
            if not left:
                break
            events.append(rng.choice(left))
            spent.update(SHARED_KILLS if events[-1] in SHARED_KILLS else events)
        return tuple(events)

    scenes = []
    for step in steps[-3:][: rng.choice((1, 1, 2))]:
        moment = rng.choice((Moment.COMMAND, Moment.BETWEEN, Moment.BETWEEN))
        actions = draw_events(_WHILE_RUNNING, rng.randrange(3))
        scenes.append(Scene(moment, actions + draw_events(_FAULTS, 1), step))
        scenes.append(Scene(Moment.WAIT, draw_events(_WHILE_WAITING, rng.choice((0, 0, 1, 2)))))
        scenes.append(Scene(Moment.RETRY, draw_events(_AT_RETRY, rng.choice((0, 0, 0, 1)))))
    scenes.append(Scene(Moment.REPLIED, draw_events(_AFTER_REPLY, rng.randrange(2))))
    eventful = tuple(scene for scene in scenes if scene.events)
    return Plan(seed, manner, steps, eventful, earlier)


def _draw_steps(rng: random.Random, manner: str) -> tuple[str, ...]:
    steps = ["main_edit"]
    if rng.random() < 0.2:
        steps.append("main_question")
    if rng.random() < 0.3 and manner == "claude":
        steps += [PREVIEW, HALT]
    if rng.random() < 0.2 and manner == "claude":
        steps.append(TIMER)
    if rng.random() < 0.5:
        steps.append(TESTS)
    steps.append(DELEGATED if rng.random() < 0.2 else "main_build")
    return (*steps, "main_lint", "main_push")
