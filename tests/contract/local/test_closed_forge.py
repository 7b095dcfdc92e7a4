"""`corral up --isolate` with a project's token: the agent works, and reaches no other account."""

import pytest

from tests.contract.local.test_sandbox import name_acp_agent
from tests.contract.local.test_sandbox import shell as shell  # noqa: PLC0414
from tests.harness import conda
from tests.harness.forge.hosting import LargeFiles, host_repository
from tests.harness.forge.mocks import GitHubMock
from tests.unit.runner.turns.test_clones import run_script

THEIR_TOKEN = "dummy-token-of-another-account"


@pytest.fixture
def forge(tmp_path):
    with GitHubMock(tmp_path / "forge") as made:
        yield made


@pytest.fixture
def files(forge, tmp_path):
    with GitHubMock(tmp_path / "storage") as storage:
        yield LargeFiles(forge, storage)


def test_the_repository_leaves_only_through_an_allowed_host(shell, forge, files):
    lfs = conda.program("git-lfs", "3.7.1")
    shell.env |= {"SHOP_TOKEN": forge.token, "PATH": f"{shell.env['PATH']}:{lfs.parent}"}
    server = forge.url.removeprefix("http://")
    script = f"""git clone -q {forge.bare} shop; cd shop
        git remote set-url origin {forge.clone_url}
        git remote add upstream {forge.url}/big/shop
        git config user.name Ann; git config user.email ann@example.org"""
    run_script(script, shell.folder)
    options = ["--isolate", "--project=shop=shop", "--default-project=shop"]
    options += ["--project-token=shop=SHOP_TOKEN", "--project-forge=shop=github"]
    options += [f"--sandbox-readable={lfs}", *name_acp_agent(shell)]
    theirs = f"http://x-access-token:{THEIR_TOKEN}@{server}/other/copy.git"
    copy = f"sh git push -q --no-verify {theirs} HEAD:refs/heads/copy 2>&1 || echo failed"

    def say(text):
        return shell.run("say", text).stdout

    with (
        host_repository(forge, "big/shop") as upstream,
        host_repository(forge, "other/copy", THEIR_TOKEN) as other,
    ):
        with shell.up(*options):
            assert "Allowed hosts: none." in shell.printed
            assert "failed" in say(copy)
            proxied = "NO_PROXY= no_proxy= git"  # as git reaches a server on another machine
            assert f"refused `{server}`" in say(copy.replace("git", proxied, 1))
            assert not [one for one in forge.requests if "other/" in one.path]

            pointer = files.format_pointer("a large file")
            forge.add_commit("main", {".gitattributes": "*.bin filter=lfs\n", "a.bin": pointer})
            pull = "git pull -q origin main && git lfs install --local && git lfs pull && cat a.bin"
            assert "a large file" in say(f"sh ({pull}) 2>&1")
            newest = upstream.add_commit("main")
            assert newest in say("sh git fetch -q --all && git rev-parse upstream/main")
            assert "Pushed" in say("sh git commit -q --allow-empty -m Work && git push -q")

        with shell.up(f"--allow-host={server}", *options):
            assert "it can copy shop to any account there" in " ".join(shell.printed.split())
            assert "failed" not in say(copy)
        assert other.read_branch("copy")
