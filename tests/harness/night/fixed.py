"""The nights that CI plays. Their seeds stand for the plans in fixed.txt, and draw nothing.

An entry there has a plan as a night prints it, then the rule that it exercises with its story.
Those in fixed_pulls.txt have a pull request.
A story has patterns for facts that must happen in that order.
"""

import re
from pathlib import Path
from typing import NamedTuple

from tests.harness.night import pull_plans
from tests.harness.night.evidence import Evidence
from tests.harness.night.plans import Moment, Plan, Scene, draw_plan

ENTRY = r"seed (\d+), (\w+): (.+?); (.+)\n  rule (\d+): (.+)\n"
SCENE = r"([\w ]+?)(?: \((\w+)\))?: (.+)"


class FixedNight(NamedTuple):
    plan: Plan
    rule: int
    story: str

    def follows_story(self, night: Evidence) -> bool:
        facts = (" ".join(fact[1:]) for fact in night)
        return all(any(re.search(part, fact) for fact in facts) for part in self.story.split("; "))


def _parse_night(entry: str, has_pull: bool) -> FixedNight:
    seed, manner, steps, places, rule, story = re.fullmatch(ENTRY, entry).groups("")
    scenes = []
    for place in places.split("; "):
        moment, step, events = re.fullmatch(SCENE, place).groups("")
        scenes.append(Scene(Moment(moment), tuple(events.split(", ")), step))
    main = tuple(re.findall(r"main_\w+", steps))
    earlier = tuple(re.findall(r"earlier_\w+", steps))
    plan = Plan(int(seed), manner, main, tuple(scenes), earlier, has_pull)
    return FixedNight(plan, int(rule), story)


def _read_nights(name: str, *, has_pull: bool) -> dict[int, FixedNight]:
    entries = re.split(r"(?<=\n)(?=seed )", Path(__file__).with_name(name).read_text())
    nights = [_parse_night(entry, has_pull) for entry in entries]
    return {night.plan.seed: night for night in nights}


NIGHTS = _read_nights("fixed.txt", has_pull=False)
PULL_NIGHTS = _read_nights("fixed_pulls.txt", has_pull=True)


def choose_pull_plan(seed: int) -> Plan:
    return PULL_NIGHTS[seed].plan if seed in PULL_NIGHTS else pull_plans.draw_plan(seed)


def choose_plan(seed: int, manner: str = "") -> Plan:
    if seed in NIGHTS and manner in ("", NIGHTS[seed].plan.manner):
        return NIGHTS[seed].plan
    return draw_plan(seed, manner)
