"""On a real Gitea, a push through the proxy loses nobody else's change."""

from tests.harness.forge.gitea import GiteaRepository, run_gitea
from tests.unit.runner.forge.pushing.test_git_proxy import open_proxy
from tests.unit.runner.forge.pushing.test_rewrites import BRANCH, Team


async def test_only_a_push_that_keeps_a_colleagues_change_arrives(tmp_path, blockbuster):
    blockbuster.deactivate()
    with run_gitea(tmp_path / "gitea") as gitea:
        server = GiteaRepository(gitea, login="corral")
        async with open_proxy(server, tmp_path) as proxy:
            team = Team(proxy)
            await team.agent(f"""git switch -qc {BRANCH}; seq 9 >ours; commit Ours; git tag first
                git push -qu origin HEAD""")
            number = server.add_pull(BRANCH)
            server.add_commit("main")
            server.call("POST", f"/pulls/{number}/update")  # the button "Update branch by merge"
            await team.agent("echo 10 >>ours; amend; push")

            server.add_commit(BRANCH, {"theirs": "A fix\n"})
            await team.check_refused("git fetch -q; git push --force-with-lease")
            await team.check_refused(f"git push origin :{BRANCH}")
            await team.agent("git pull -q; git rebase -q origin/main; push")
            await team.agent("echo 11 >>ours; squash; push")
            await team.check_refused("git rm -q theirs; amend; push")
