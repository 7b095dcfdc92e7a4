"""A failed clone names its real cause, so that the right tasks wait."""

import pytest

from corral.core.wire import run_facts
from corral.runner.issues.setbacks import add_cause
from corral.runner.projects.clones.clone_requests import CloneError, SourceError
from corral.runner.projects.repositories.git import CommandError


@pytest.mark.parametrize(
    ("error", "has_space", "cause"),
    [
        (CommandError("fatal: secret: No space left on device"), True, "disk"),
        (CommandError("error: unable to write file secret"), False, "disk"),
        (SourceError("its base could not be fetched", is_outage=True), False, "disk"),
        (SourceError("its base could not be fetched", is_outage=True), True, "no_forge"),
        (CommandError("fatal: bad object secret"), True, "clone_failed"),
    ],
)
def test_the_cause_of_a_failed_clone(error, has_space, cause):
    failure = CloneError(error, has_space=has_space)
    found = run_facts.read(add_cause(failure.build_notice(), failure).facts).issue_result
    assert found.cause == cause
    assert "secret" not in found.detail + failure.detail
