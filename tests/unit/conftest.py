"""Setup for the tests that run Corral's code in pytest's own process."""

import pytest

from corral.runner.supervision import launcher
from corral.runner.supervision.verify_exit import Scanner


@pytest.fixture(autouse=True, scope="session")
def _spare_other_tests_servers():
    """A launcher kills new descendants that belong to no run, such as a server's workers here."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(launcher, "Scanner", lambda _: Scanner(own_pid=-1))
        yield
