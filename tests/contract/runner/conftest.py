from contextlib import closing
from dataclasses import replace

import pytest

from tests.unit.runner.runner_host import RunnerHost


@pytest.fixture
def host(tmp_path):
    with closing(RunnerHost(tmp_path)) as runners:
        yield runners


@pytest.fixture(params=["group", "cgroup"])
def contained(request, host):
    """Both kinds of containment. Without cgroups, the runner falls back to process groups."""
    host.launch = replace(host.launch, use_cgroups=request.param == "cgroup")
    return host
