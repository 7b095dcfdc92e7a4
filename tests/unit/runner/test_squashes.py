"""A base counts as having a branch's work only if it has had all of its changes."""

import subprocess

import pytest

from corral.runner.projects.merges.squashes import has_changes
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.git_settings import format_variables
from corral.runner.projects.repositories.history import History
from tests.harness.forge.mocks import GIT_ENV

BRANCH = """save() { git add .; git commit -qm "$1"; }
    git init -q --template= -b main; echo one >file; save One; git switch -qc fix
    echo half >file; save Half; echo work | tee file >new; save Work; git switch -q main"""
KEEP_OURS = (
    "mkdir .git/info; echo '* merge=ours' >.git/info/attributes; git config merge.ours.driver true"
)


class Repository(History):
    """Plain git, without the runner's supervision."""

    def __init__(self, root, script):
        self.root = root
        subprocess.run(["sh", "-ec", script], cwd=root, env=GIT_ENV, check=True)

    async def run(self, *arguments, connects=False, stdin="", settings=()):
        variables = {**GIT_ENV, **format_variables(settings, GIT_ENV)}
        done = subprocess.run(
            ["git", *arguments],
            cwd=self.root,
            env=variables,
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise CommandError(done.stderr)
        return done.stdout.removesuffix("\n")


@pytest.mark.parametrize(
    ("script", "is_merged"),
    [
        ("echo work | tee file >new; save Squash; echo later >file; save Later", True),
        ("echo work >file; echo rival >new; save Rival", False),
        (f"echo half >file; echo work >new; save Part; {KEEP_OURS}", False),
    ],
    ids=["squashed", "other-content", "part-with-a-merge-driver"],
)
async def test_only_the_same_changes_prove_a_squash(tmp_path, blockbuster, script, is_merged):
    blockbuster.deactivate()
    clone = Repository(tmp_path, f"{BRANCH}; {script}")
    commit, tip = await clone.find_commits("fix", "main")
    assert await has_changes(clone, commit, "origin/main", tip) == is_merged
