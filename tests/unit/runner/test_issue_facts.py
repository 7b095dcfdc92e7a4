"""A task by label starts only while a writer's issue has the project's label."""

import pytest

from corral.core.wire.issues import Assignment, IssueState, Obstacle
from corral.runner.issues.facts import IssueFacts, find_obstacle


@pytest.mark.parametrize(
    ("setting", "labels", "is_by_writer", "obstacle"),
    [
        ("Corral", ["bug", "corral"], True, None),
        ("corral", ["bug"], True, Obstacle.UNLABELLED),
        ("", ["corral"], True, Obstacle.UNLABELLED),
        ("corral", ["corral"], False, Obstacle.CHANGED),
    ],
)
def test_a_task_by_label_needs_the_label_and_a_writer(setting, labels, is_by_writer, obstacle):
    assignment = Assignment(project="shop", repository="r", number=1, by_label=True)
    facts = IssueFacts(IssueState.OPEN, labels=labels, is_by_writer=is_by_writer)
    assert find_obstacle(assignment, facts, setting) is obstacle
