"""Projects work with the planned defaults of Git 3, whichever format the source has."""

import os

import pytest

from tests.harness import conda
from tests.unit.runner.turns.test_cloning import (
    COMMIT,
    PLAIN,
    SOURCES,
    Shop,
    test_git_works_and_a_pushed_branch_is_continued,
)
from tests.unit.runner.turns.test_second_task import (
    MERGE,
    confine,
    test_only_submodules_with_work_keep_a_clone,
    test_other_kinds_of_source_get_the_merged_work,
)

__all__ = [
    "test_git_works_and_a_pushed_branch_is_continued",
    "test_only_submodules_with_work_keep_a_clone",
    "test_other_kinds_of_source_get_the_merged_work",
]

pytestmark = pytest.mark.suite("full")

VERSION = "2.56.0"
DEFAULTS = "[init]\ndefaultRefFormat = reftable\n[safe]\nbareRepository = explicit\n"


@pytest.fixture(params=["files", "reftable"])
def shop(request, runner, monkeypatch):
    git = conda.install("git", VERSION, "git")
    monkeypatch.setenv("PATH", str(git.parent), prepend=os.pathsep)
    own = "'safe.bareRepository=all'"
    made = Shop(runner, DEFAULTS, GIT_DEFAULT_REF_FORMAT=request.param, GIT_CONFIG_PARAMETERS=own)
    made.installations.append(git.parents[1])
    return made


@pytest.mark.suite("ci")
async def test_a_bare_project_is_cloned_although_git_wants_it_named(runner):
    own = "'safe.bareRepository=all'"
    shop = Shop(runner, DEFAULTS, GIT_CONFIG_PARAMETERS=own)
    await shop.open(SOURCES["bare"])
    assert shop.run("cat file") == "two"


async def test_a_sandboxed_agents_clone_has_the_merged_work_and_a_diff(shop):
    confine(shop, writable=[shop.home / "remote"])
    assert "starts from origin/main" in await shop.open(f"{PLAIN}; {MERGE}")
    assert await shop.runner.say("sh cat file; git --version") == f"merged\ngit version {VERSION}"
    await shop.runner.say(f"sh echo more >file; {COMMIT} Work -a")
    assert "Work" in await shop.runner.say("!diff")


async def test_a_detached_head_that_cannot_be_fetched_gives_no_empty_clone(shop):
    git = conda.install("git", VERSION, "git")
    wrapper = f'case "$*" in *+HEAD:*) exit 1; esac; exec {git} "$@"'
    await shop.start(f"{SOURCES['detached']}; hook ~/bin/git '{wrapper}'")
    assert (await shop.runner.run("hello")).outcome != "completed"
