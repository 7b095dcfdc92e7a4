"""The fixed nights exercise each of a task's rules, and find a bug that is planted against it."""

import os
import shutil
import subprocess
import sys
from typing import NamedTuple

import pytest

from tests.harness.night import chaos, checker
from tests.harness.night.fixed import NIGHTS, PULL_NIGHTS
from tests.harness.night.pull_stack import open_pull_stack
from tests.harness.night.pull_trial import PullNight
from tests.harness.night.stack import JOBS_MAX, open_stack
from tests.harness.night.trial import play_nights
from tests.lint.repository import ROOT


class Mutation(NamedTuple):
    """A change to the source that breaks `rule` in the night of `seed`."""

    rule: int
    seed: int
    correct: str
    planted: str
    options: tuple[str, ...] = ()


PULLS = ("--pulls",)
MUTATIONS = (
    Mutation(1, 1, "TASK_STOPPED: Action.STOP_TASK", "TASK_STOPPED: Action.LIST"),
    Mutation(2, 5, "job.origin = 'message' AND job.seq > older.seq", "false"),
    Mutation(
        3, 11, "retry_notes.store_notes(", "channel.clear_session(); retry_notes.store_notes("
    ),
    Mutation(4, 9, "if has_outlived_turn and item.is_awaited", "if False and item.is_awaited"),
    Mutation(5, 12, "may_retry = self._plan.auto_continue", "may_retry = False"),
    Mutation(5, 5, "return reset + AFTER_RESET", "return now + AFTER_RESET"),
    Mutation(6, 15, "The model is unavailable", "Usage limit reached"),
    Mutation(7, 1, "[*released.reported, *pending.conditions]", "released.reported", PULLS),
    Mutation(8, 1, "greatest(p.stopped_at, t.stopped_at)", "NULL::timestamptz", PULLS),
)


async def list_problems(nights, fixed_nights):
    problems = []
    async for night in nights:
        fixed = fixed_nights[night.plan.seed]
        if night.list_violations() or not fixed.follows_story(night.evidence):
            expected = f"expected: {fixed.story}; no violation"
            problems.append(f"{chaos.describe_night(night, 'stub')}\n  {expected}")
    return problems


@pytest.mark.suite("ci")
async def test_fixed_nights_exercise_each_rule_and_break_none():
    assert {fixed.rule for fixed in NIGHTS.values()} == set(range(1, len(checker.RULES) + 1))
    async with open_stack("stub", JOBS_MAX) as stack:
        nights = play_nights(stack, [fixed.plan for fixed in NIGHTS.values()])
        problems = await list_problems(nights, NIGHTS)
    assert not problems, "\n".join(problems)


async def test_fixed_nights_with_a_pull_request_break_no_rule():
    async with open_pull_stack(JOBS_MAX) as stack:
        nights = play_nights(stack, [fixed.plan for fixed in PULL_NIGHTS.values()], PullNight)
        problems = await list_problems(nights, PULL_NIGHTS)
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: f"rule-{one.rule}-{one.seed}")
def test_a_planted_bug_breaks_its_rule(mutation, tmp_path):
    source = shutil.copytree(ROOT / "python", tmp_path / "python")
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    files = [*source.rglob("*.py"), *source.rglob("*.sql")]
    targets = [file for file in files if mutation.correct in file.read_text()]
    assert targets
    for file in targets:
        file.write_text(file.read_text().replace(mutation.correct, mutation.planted))
    options = ["--seeds=1", f"--seed={mutation.seed}", *mutation.options]
    night = subprocess.run(
        [sys.executable, "-m", chaos.__name__, *options],
        env=os.environ | {"PYTHONPATH": f"{source}:{tmp_path}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert f"\n  rule {mutation.rule}: " in night.stdout, night.stdout + night.stderr
    assert night.returncode == 1
