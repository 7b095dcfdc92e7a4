"""A few fixed nights break none of a task's rules, and each finds a bug that is planted for it."""

import os
import shutil
import subprocess
import sys
from typing import NamedTuple

import pytest

from tests.harness.night import chaos
from tests.harness.night.plans import Moment, Plan, Scene, draw_plan
from tests.lint.repository import ROOT

pytestmark = pytest.mark.timeout(600)


class Mutation(NamedTuple):
    """A change to the source that breaks `rule` in the night of `seed`."""

    rule: int
    seed: int
    correct: str
    planted: str


MUTATIONS = (
    Mutation(
        1, 142, "NoticeKind.TASK_STOPPED: Action.STOP_TASK", "NoticeKind.TASK_STOPPED: Action.LIST"
    ),
    Mutation(2, 214, "job.origin = 'message' AND job.seq > older.seq", "false"),
    Mutation(
        3, 190, "retry_notes.store_notes(", "channel.clear_session(); retry_notes.store_notes("
    ),
    Mutation(4, 71, "if item.has_outlived_turn and was_work", "if False and was_work"),
    Mutation(5, 233, "may_retry = self._plan.auto_continue", "may_retry = False"),
    Mutation(6, 464, "The model is unavailable", "Usage limit reached"),
)
SERVER_OUTLIVES_STOP = Plan(
    seed=0,
    manner="claude",
    steps=("main_edit", "main_push"),
    scenes=(Scene(Moment.BETWEEN, ("limit",), "main_push"), Scene(Moment.WAIT, ("!stop",))),
    has_server=True,
)


@pytest.mark.suite("ci")
async def test_fixed_nights_break_no_rule():
    drawn = [draw_plan(mutation.seed) for mutation in MUTATIONS]
    assert await chaos.run_plans([*drawn, SERVER_OUTLIVES_STOP], chaos.parse_options([])) == 0


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: f"rule-{mutation.rule}")
def test_a_planted_bug_breaks_its_rule(mutation, tmp_path):
    source = shutil.copytree(ROOT / "python", tmp_path / "python")
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    files = [*source.rglob("*.py"), *source.rglob("*.sql")]
    targets = [file for file in files if mutation.correct in file.read_text()]
    assert targets
    for file in targets:
        file.write_text(file.read_text().replace(mutation.correct, mutation.planted))
    night = subprocess.run(
        [sys.executable, "-m", chaos.__name__, "--seeds=1", f"--seed={mutation.seed}"],
        env=os.environ | {"PYTHONPATH": f"{source}:{tmp_path}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert f"\n  rule {mutation.rule}: " in night.stdout, night.stdout + night.stderr
    assert night.returncode == 1
