from contextlib import closing
from dataclasses import replace

import pytest

from tests.unit.cowboy.runner.world import World


@pytest.fixture
def world(tmp_path):
    with closing(World(tmp_path)) as runners:
        yield runners


@pytest.fixture(params=["group", "cgroup"])
def contained(request, world):
    """Both kinds of containment. Without cgroups, the runner falls back to process groups."""
    world.launch = replace(world.launch, use_cgroups=request.param == "cgroup")
    return world
