"""Projects work with the planned defaults of Git 3, whichever format the source has."""

import os

import pytest

from tests.harness import conda
from tests.unit.runner.turns.test_cloning import (
    COMMIT,
    PLAIN,
    PUSH,
    SOURCES,
    Shop,
    test_git_works_and_a_pushed_branch_is_continued,
)
from tests.unit.runner.turns.test_merges import MOVED, SQUASH, WORK, return_later, review
from tests.unit.runner.turns.test_private_work import (
    GUEST,
    PRIVATE_WORK,
    add_homes,
    assert_only_published,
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
    assert "could not be fetched" not in await shop.open(f"{PLAIN}; {MERGE}")
    assert await shop.runner.say("sh cat file; git --version") == f"merged\ngit version {VERSION}"
    await shop.runner.say(f"sh echo more >file; {COMMIT} Work -a")
    assert "Work" in await shop.runner.say("!diff")


@pytest.mark.parametrize("kind", ["relative", "blobless"])
async def test_a_guest_gets_no_private_work(shop, kind):
    add_homes(shop)
    await shop.start(f"{SOURCES[kind]}; cd ~/shop; {PRIVATE_WORK}; {MERGE}")
    assert_only_published(shop, await shop.enter(**GUEST))


async def test_a_detached_head_that_cannot_be_fetched_gives_no_empty_clone(shop):
    git = conda.install("git", VERSION, "git")
    wrapper = f'case "$*" in *+HEAD:*) exit 1; esac; exec {git} "$@"'
    await shop.start(f"{SOURCES['detached']}; hook ~/bin/git '{wrapper}'")
    assert (await shop.runner.run("hello")).outcome != "completed"


@pytest.mark.parametrize("version", ["2.54.0", VERSION])
async def test_no_hook_in_the_settings_runs_in_a_clone_a_move_or_a_diff(
    runner, monkeypatch, version
):
    git = conda.install("git", version, "git")
    monkeypatch.setenv("PATH", str(git.parent), prepend=os.pathsep)
    # Only the runner's calls lack this variable. A hook named like an event hides its switch.
    shop = Shop(runner, '[hook "post-checkout"]\ncommand = true\n', BY_AGENT="yes")
    add_hook = """git config {0}.command 'echo $BY_AGENT. >>~/ran #'
        for event in reference-transaction post-checkout post-index-change; do
        git config --add {0}.event $event; done"""
    await shop.open(f"{PLAIN}; {add_hook.format('--global hook.a=b.c')}")
    shop.run(f"{add_hook.format('hook.own')}; {WORK}; {PUSH}; touch docs/page")
    assert "+work" in await runner.say("!diff")
    review(shop, SQUASH)
    assert MOVED in await return_later(shop)
    await shop.enter(session="second")
    assert shop.run("sort -u ~/ran") == "yes."
