"""Which folder above the working directory `!diff` takes for its repository."""

import pytest

from tests.suites import sample_cases
from tests.unit.runner.turns.test_diff import diff, run_script, shop, start

__all__ = ["shop"]


@pytest.mark.parametrize("stray", sample_cases([".git", ".git/hooks"], every=2))
async def test_a_git_folder_without_head_above_is_no_repository(runner, shop, tmp_path, stray):
    run_script(f"mkdir -p outer/{stray}; git clone -q {shop} outer/work/inner", tmp_path)
    await start(runner, tmp_path / "outer/work")
    assert (await diff(runner))[0].startswith("Branch `main` in `inner`")


@pytest.mark.suite("ci")
async def test_the_repository_above_an_empty_git_folder_is_shown(runner, shop):
    run_script("mkdir -p lib/.git lib/work", shop)
    await start(runner, shop / "lib/work")
    await runner.say("sh echo new >file")
    assert b"+new\n" in (await diff(runner))[1]
