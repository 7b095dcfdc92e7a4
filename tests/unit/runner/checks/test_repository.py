"""The repository in which Corral keeps and merges the commits that it checks."""

import os

import pytest

from corral.runner.checks.repository import GitError
from tests.unit.runner.checks.forge_repository import ForgeRepository, run_git


@pytest.fixture
def blockbuster():
    """The runner has no threads, and so writes its files on the loop."""


@pytest.fixture
def forge(tmp_path, monkeypatch):
    return ForgeRepository(tmp_path, monkeypatch)


async def test_a_clone_of_a_merge_has_both_changes_and_none_of_the_owners_work(forge, tmp_path):
    run_git(forge.server, "tag", "v1")
    run_git(forge.original, "commit", "--allow-empty", "-qm", "Unpublished")
    private = run_git(forge.original, "rev-parse", "HEAD")
    first = forge.push("first", {"a": "1"})
    second = forge.push("second", {"b": "2"})
    rival = forge.push("rival", {"a": "3"})
    repository = forge.start_runner().open("owner", "shop")
    await repository.fetch_commits(first, second, rival)
    forge.original.rename(tmp_path / "moved")

    merged, conflict = await repository.merge([(first, second), (first, rival)])
    clone = tmp_path / "clone"
    clone.mkdir()
    await repository.clone(merged, clone)

    assert conflict is None
    assert await repository.find_conflicts([(first, second), (first, rival)]) == [False, True]
    assert run_git(clone, "ls-files").split() == ["README", "a", "b"]
    assert run_git(clone, "rev-parse", "HEAD^{tree}") == await repository.read_tree(merged)
    assert run_git(clone, "describe", "--tags").startswith("v1-")
    assert private not in run_git(clone, "cat-file", "--batch-all-objects", "--batch-check")


@pytest.mark.suite("ci")
async def test_a_missing_commit_is_an_error_and_no_conflict(forge):
    repository = forge.start_runner().open("owner", "shop")
    base = await repository.fetch_branch("")
    with pytest.raises(GitError, match="could not merge"):
        await repository.find_conflicts([(base, "1" * 40)])
    with pytest.raises(GitError, match="id is invalid"):
        await repository.fetch_commits("../../complete")


@pytest.mark.suite("ci")
async def test_the_next_runner_removes_the_lock_of_a_killed_fetch(forge):
    repository = forge.start_runner().open("owner", "shop")
    await repository.fetch_branch("main")
    head = forge.push("work", {"a": "1"})
    (repository.objects.parent / f"refs/used/{head}.lock").touch()

    await forge.start_runner().open("owner", "shop").fetch_commits(head)

    assert run_git(repository.objects.parent, "rev-parse", f"refs/used/{head}") == head


@pytest.mark.suite("ci")
async def test_a_damaged_repository_is_fetched_again(forge):
    repository = forge.start_runner().open("owner", "shop")
    head = forge.push("work", {"a": "1"})
    await repository.fetch_commits(head)
    for pack in repository.objects.glob("pack/*"):
        pack.unlink()

    with pytest.raises(GitError):
        await repository.read_tree(head)
    await repository.fetch_commits(head)

    assert await repository.read_tree(head) == run_git(forge.server, "rev-parse", "work^{tree}")


@pytest.mark.suite("ci")
async def test_what_nothing_has_used_for_a_week_is_deleted(forge):
    repository = forge.start_runner().open("owner", "shop")
    heads = [forge.push(name, {name: "1"}) for name in ("old", "new")]
    await repository.fetch_commits(*heads)
    used = repository.objects.parent / "refs/used"

    os.utime(used / heads[0], (0, 0))
    await forge.start_runner().remove_unused()
    assert [ref.name for ref in used.iterdir()] == [heads[1]]

    os.utime(used / heads[1], (0, 0))
    await forge.start_runner().remove_unused()
    assert not repository.objects.parent.exists()
