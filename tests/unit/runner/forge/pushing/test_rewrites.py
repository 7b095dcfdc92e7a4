"""Real git, through the proxy: a push may rewrite our commits, but loses nobody else's change."""

import os

import pytest

from corral.core.http import client
from corral.runner.forge.pushing import rewrites, scratch_repository
from tests.harness.forge.mocks import Response
from tests.harness.https_proxy import HOST, https_proxy
from tests.unit.runner.forge.pushing import test_git_proxy
from tests.unit.runner.forge.pushing.test_git_proxy import PUSH

proxy = test_git_proxy.proxy
BRANCH = "corral/1"
LOST = "would lose somebody else's change"
ci = pytest.mark.suite("ci")
HELPERS = """
commit() { git add -A; git commit -q --allow-empty -m "$1"; }
amend() { git add -A; git commit -q --allow-empty --amend --no-edit; }
squash() { git reset -q --soft "$(git merge-base HEAD origin/main)"; commit Squashed; }
push() { git push -qf origin HEAD:corral/1; }
"""
# Our commit adds the file `ours`, and changes a line of `list`.
OURS = "seq 100 110 >ours; sed -i s/^3$/three/ list; commit Ours"
FIX = "sed -i s/^12$/twelve/ list"
OWN_EDIT = "sed -i s/^three$/drei/ list"
CHANGES = {
    "edited line": FIX,
    "added line": "echo 21 >>list",
    "deleted line": "sed -i /^12$/d list",
    "deleted line of ours": "sed -i /^105$/d ours",
    "added blank line": "echo >>ours",
    "added file": "echo new >' odd\nname'",
    "added empty file": "touch new",
    "deleted file": "git rm -q image",
    "renamed file": "git mv list renamed",
    "mode": "chmod +x list",
    "binary": r"printf '\0\2' >image",
    "link": "ln -s list link",
    "submodule": f"mkdir lib; git update-index --add --cacheinfo 160000,{'1' * 40},lib",
    "nothing": ":",
}


class Team:
    """The agent pushes through the proxy, and a colleague straight to the server."""

    def __init__(self, proxy):
        self.proxy = proxy
        self.mock = proxy.mock

    async def agent(self, script):
        output = await self.proxy.run(f"{HELPERS}\n(set -e; {script}) && echo succeeded")
        assert "succeeded" in output, output

    async def colleague(self, script, branch=BRANCH):
        """Run the script on the server's version of the branch, and push the result."""
        await self.agent(f"""cd ..; rm -rf theirs; git clone -qb {branch} {self.mock.bare} theirs
            cd theirs; export GIT_AUTHOR_NAME=Bob; {script}; git push -qf origin HEAD""")
        return self.mock.read_branch(branch)

    async def check_refused(self, script, reason=LOST):
        before = self.mock.read_branch(BRANCH)
        output = await self.proxy.run(f"{HELPERS}\n(set -e; {script})")
        assert reason in output
        assert "fetch and merge" in output
        assert self.mock.read_branch(BRANCH) == before
        assert self.proxy.list_steps()[-1] == "push_refused"
        return output


@pytest.fixture
async def team(proxy, tmp_path):
    proxy.mock.git("config", "uploadpack.allowFilter", "true")
    proxy.mock.add_commit("main", {"list": "".join(f"{n}\n" for n in range(1, 21)), "image": "\0"})
    made = Team(proxy)
    await made.agent(f"git switch -qc {BRANCH}; {OURS}; git tag first; git push -qu origin HEAD")
    yield made
    assert not list(tmp_path.glob(f"{scratch_repository.FOLDER}/*"))


@pytest.mark.parametrize(
    "push",
    [
        "git push --force",
        pytest.param("git fetch -q; git push --force-with-lease", marks=ci),
        pytest.param(f"git push origin +HEAD:{BRANCH}", marks=ci),
        pytest.param(f"git push origin --delete {BRANCH}", marks=ci),
        pytest.param(f"git push -f origin main:{BRANCH}", marks=ci),
        pytest.param(f"git push -f origin HEAD:{BRANCH}-b HEAD:{BRANCH}", marks=ci),
    ],
)
async def test_a_push_that_drops_a_colleagues_commit_is_refused(team, push):
    theirs = await team.colleague(f"{FIX}; commit Fix")
    output = await team.check_refused(f"{OWN_EDIT}; amend; {push}")
    assert f"commit {theirs[:7]} of {BRANCH}" in output
    assert team.mock.read_branch(f"{BRANCH}-b") is None


@ci
async def test_our_own_commits_are_rewritten_and_deleted_without_a_download(team):
    team.mock.requests.clear()
    team.proxy.route["search_path"] = "/nonexistent"
    await team.agent(f"{OWN_EDIT}; amend; push; git push -q origin :{BRANCH}")
    assert team.mock.read_branch(BRANCH) is None


@pytest.mark.suite("ci")
async def test_a_merge_needs_no_download_and_keeps_the_change_protected(team):
    await team.colleague(f"{FIX}; commit Fix")
    path = team.proxy.route["search_path"]
    team.proxy.route["search_path"] = "/nonexistent"
    await team.agent(f"{OWN_EDIT}; commit More; git pull -q --no-rebase --no-edit; git push -q")
    await team.check_refused("git reset -q --hard first; push", "could not be shown to keep")
    team.proxy.route["search_path"] = path
    await team.check_refused("push")


@ci
@pytest.mark.parametrize("change", CHANGES)
async def test_each_kind_of_change_survives_a_rebase_and_a_squash(team, change):
    await team.colleague(f"{CHANGES[change]}; commit Theirs")
    await team.check_refused("echo more >more; amend; push")
    await team.colleague("sed -i '1i 0' list; commit Base", "main")
    await team.agent("git fetch -q; git reset -q --hard @{u}; git rebase -q origin/main; push")
    await team.agent("squash; push; sed -i s/^100$/own/ ours; amend; push")
    if change != "nothing":
        await team.check_refused("git reset -q --hard first; git rebase -q origin/main; push")


@pytest.mark.suite("ci")
async def test_a_rebase_keeps_a_change_and_does_not_make_it_ours(team):
    await team.colleague(f"{FIX}; commit Fix")
    await team.agent(f"""git fetch -q; {OWN_EDIT}; amend; git cherry-pick @{{u}}
        sed -i s/^twelve$/dozen/ list; commit Reword; push""")
    await team.check_refused("git reset -q --hard HEAD~2; push")


@ci
async def test_a_squash_may_rewrite_our_lines_next_to_theirs(team):
    await team.colleague("sed -i 's/^4$/four/' list; echo 105 >>ours; commit Fix")
    await team.agent(f"git pull -q; {OWN_EDIT}; sed -i 6d ours; echo end >>ours; squash; push")
    await team.check_refused("sed -i s/^four$/vier/ list; amend; push")


@ci
async def test_a_copy_that_lacks_a_part_of_the_change_is_refused(team):
    await team.colleague(f"{FIX}; echo new >new; commit Fix")
    await team.check_refused("git pull -q; rm new; amend; push")


@ci
@pytest.mark.parametrize("rewrite", [":", "squash; push"])
async def test_a_change_that_we_have_edited_is_still_theirs(team, rewrite):
    await team.colleague("echo new >>list; commit Add")
    await team.agent(f"git pull -q; {rewrite}; sed -i s/new/newer/ list; commit Edit; push")
    await team.check_refused("git reset -q --hard first; push")


@ci
@pytest.mark.parametrize("then", [":", "touch other; commit Other"])
async def test_a_change_that_its_author_has_withdrawn_is_not_lost(team, then):
    await team.colleague("sed -i s/^three$/3rd/ list; commit Try")
    await team.agent("git pull -q; touch more; commit More; git push -q")
    await team.colleague(f"git reset -q --hard HEAD~2; {then}")
    await team.agent(f"git fetch -q; git reset -q --hard @{{u}}; {OWN_EDIT}; squash; push")


@ci
@pytest.mark.parametrize("update", ["merge --no-edit", "rebase"])
async def test_the_forges_update_of_a_branch_is_nobodys_change(team, update):
    await team.colleague(f"{FIX}; commit Base", "main")
    await team.colleague(f"git {update} -q origin/main")
    await team.agent(f"{OWN_EDIT}; amend; push")


@ci
async def test_a_conflict_that_a_colleague_has_resolved_is_their_change(team):
    await team.colleague("sed -i s/^3$/III/ list; commit Base", "main")
    resolve = "git checkout --ours list; sed -i s/three/both/ list; commit Merge"
    await team.colleague(f"git merge origin/main || :; {resolve}")
    await team.check_refused("touch more; amend; push")


@ci
@pytest.mark.parametrize("merge", ["merge --no-ff --no-edit", "merge --squash"])
async def test_a_merged_branch_can_be_deleted(team, merge):
    await team.colleague(f"{FIX}; commit Fix")
    await team.colleague(f"git {merge} origin/{BRANCH}; touch later; commit Later", "main")
    await team.agent(f"git push -q origin :{BRANCH}")
    assert team.mock.read_branch(BRANCH) is None


@ci
@pytest.mark.parametrize("push", ["git push -f", f"git push origin :{BRANCH}"])
async def test_a_commit_that_arrives_during_the_push_stays(team, push):
    arrived = []

    def intercept(request):
        if request.path.endswith(PUSH) and not arrived:
            arrived.append(team.mock.add_commit(BRANCH, {"theirs": "A fix\n"}))

    team.mock.intercept = intercept
    await team.agent(f"{OWN_EDIT}; amend; ! {push}")
    assert [team.mock.read_branch(BRANCH)] == arrived
    await team.check_refused(push)


@ci
async def test_a_large_rebase_arrives_whole_up_to_the_limit(team, monkeypatch):
    await team.colleague(f"{FIX}; commit Fix")
    await team.agent("git pull -q; head -c 9000000 /dev/urandom >large; squash")
    with monkeypatch.context() as patch:
        patch.setattr(rewrites, "PACK_MAX_BYTES", 8 << 20)
        await team.check_refused("push", "it has over 8 MiB")
    await team.agent("push")
    assert team.mock.git("cat-file", "-s", f"{BRANCH}:large") == "9000000"


@ci
async def test_the_comparison_uses_the_companys_proxy_and_authority(team, tmp_path, monkeypatch):
    await team.colleague(f"{FIX}; commit Fix")
    monkeypatch.setattr(client, "_load_tls_context", client._load_tls_context.__wrapped__)
    async with https_proxy(tmp_path / "tls", int(team.mock.url.rpartition(":")[2])) as company:
        monkeypatch.setenv("https_proxy", company.url)
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "tls/ca.crt"))
        team.proxy.route["url"] = f"https://{HOST}"
        await team.agent("git pull -q; squash; push")


@ci
async def test_what_cannot_be_checked_is_refused(team, tmp_path):
    theirs = await team.colleague(f"{FIX}; commit Fix")
    await team.agent("git pull -q; squash")
    team.mock.intercept = lambda request: Response(503) if "upload" in request.path else None
    await team.check_refused("push", "the server has not sent the branch")

    team.mock.intercept = lambda _: None
    team.mock.git("config", "uploadpack.allowFilter", "false")
    leftover = tmp_path / scratch_repository.FOLDER / "of-a-killed-proxy"
    leftover.mkdir()
    os.utime(leftover, (0, 0))
    await team.agent("push")

    team.mock.git("prune", "--expire=now")
    await team.agent("touch more; amend; push")
    await team.check_refused("git reset -q --hard first; push", f"their commit {theirs[:7]}")
