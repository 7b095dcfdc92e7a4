"""Without a `base_branch`, a clone starts from what the server has."""

import dataclasses

import pytest

from corral.runner.network.plan import ForgePlan
from corral.runner.projects.clones.manifests import read_manifest
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.forge_route import Upstream
from tests.suites import sample_cases
from tests.unit.runner.turns.test_cloning import COMMIT, PLAIN, PUSH, SOURCES, Shop
from tests.unit.runner.turns.test_merges import MOVED
from tests.unit.runner.turns.test_second_task import MERGE, confine

pytestmark = pytest.mark.suite("full")
QUICK = pytest.mark.suite("quick")
CI = pytest.mark.suite("ci")
FORGE = ForgePlan(variable="T", kind="gitea", url="http://localhost:1", repository="acme/shop")
PRIVATE = f"{COMMIT} Private; {COMMIT} Private"
FEATURE = f"{PLAIN}; git switch -qc feature; touch new; git add .; {COMMIT} Feature; {PUSH} -u"
LAND = "(cd ~/seed; git fetch -q ~/remote feature; {}; git push -q ~/remote main)"
SQUASH = LAND.format(f"git merge -q --squash FETCH_HEAD; {COMMIT} Squash")
RELEASE = LAND.format("git merge -q --no-ff -m Merge FETCH_HEAD")
AS_CORRALS = "git push -qu origin feature:corral/0123abcd-2"
AWAY = "mv ~/remote/HEAD ~/remote/away"


@pytest.fixture
def shop(runner):
    """Its remote is a folder, so that no test needs a proxy."""
    shop = Shop(runner)
    confine(shop, writable=[shop.home / "remote"])
    set_forge(shop, FORGE)
    return shop


def set_forge(shop, forge):
    sandbox = shop.runner.sandbox
    forges = {"shop": forge} if forge else None
    shop.runner.sandbox = type(sandbox)(dataclasses.replace(sandbox.plan, forges=forges))


CASES = {
    "no-upstream": (
        f"{PLAIN}; {MERGE}; {PRIVATE}; git switch -qc wip",
        "Merged main",
        "because wip has no upstream on the server. It leaves out 2 local commits of wip.",
    ),
    "ahead": (f"{PLAIN}; {PRIVATE}", "Two main", "leaves out 2 local commits of main"),
    "open-branch": (f"{FEATURE}; {MERGE}; {PRIVATE}", "Feature feature", "leaves out 2 local"),
    "pushed-without-u": (
        f"{FEATURE}; git branch --unset-upstream",
        "Feature feature",
        "from origin/feature",
    ),
    "released": (f"{FEATURE}; {RELEASE}; {PRIVATE}", "Feature feature", "feature looks merged"),
    "squashed": (f"{FEATURE}; {SQUASH}; {MERGE}", "Feature feature", "feature looks merged"),
    "merged-from-corral": (
        f"{FEATURE}; {AS_CORRALS}; {RELEASE}; {PRIVATE}",
        "Merge main",
        "has the changes of origin/corral/0123abcd-2. It leaves out 2 local",
    ),
    "squashed-from-corral": (
        f"{FEATURE}; {AS_CORRALS}; {SQUASH}; {MERGE}",
        "Merged main",
        "has the changes of origin/corral/",
    ),
    "used-after-its-merge": (
        f"{FEATURE}; {SQUASH}; echo more >new; {COMMIT} More -a; {PUSH}",
        "More feature",
        "from origin/feature",
    ),
    "deleted": (
        f"{FEATURE}; git -C ~/remote branch -D feature",
        "Two main",
        "origin/feature is not on the server. It leaves out 1 local commit of",
    ),
    "detached": (f"{PLAIN}; git switch -qd; {PRIVATE}", "Two main", "2 local commits of the det"),
    "unborn": (f"{PLAIN}; git switch -q --orphan new", "Two main", "on no branch with commits"),
    "unreachable": (f"{FEATURE}; {PRIVATE}; {AWAY}", "Feature feature", "as last fetched. It lea"),
    "unreachable-default": (
        f"{PLAIN}; {MERGE}; git switch -qc wip; {PRIVATE}; {AWAY}",
        "Two main",
        "origin/main could not be fetched",
    ),
    "renamed-default": (
        f"{PLAIN}; git -C ~/remote branch -m main trunk",
        "Two trunk",
        "origin/main is not on the server.",
    ),
    "private-remote": (
        f"""{PLAIN}; git init -q --bare ~/backup; git remote add backup ~/backup
        git switch -qc wip; {PRIVATE}; git push -qu backup wip""",
        "Two main",
        "leaves out 2 local",
    ),
    "other-name": (
        f"""{SOURCES["other-name"]}; cd shop; git config remote.pushDefault forge; {MERGE}
        git switch -qc wip; {PRIVATE}""",
        "Merged main",
        "from forge/main",
    ),
    "shallow": (f"{SOURCES['shallow']}; cd shop; {MERGE}; {PRIVATE}", "Merged main", "out 2 local"),
    "bare": (
        f"git clone -q --bare remote shop; {MERGE}; cd seed; {PRIVATE}; git push -q ~/shop main",
        "Merged main",
        "leaves out 2 local",
    ),
    "mirror": (f"{SOURCES['mirror']}; {AWAY}", "Two main", "as last fetched"),
    "empty": (SOURCES["empty"], "Two main", "from origin/main"),
}
MARKS = {"ahead": QUICK, "no-upstream": CI, "unreachable": CI, "private-remote": CI}


@pytest.mark.parametrize("has_token", sample_cases([True, False], every=2))
@pytest.mark.parametrize("case", [pytest.param(one, marks=MARKS.get(one, ())) for one in CASES])
async def test_no_local_commit_is_in_the_clones_branch(shop, case, has_token):
    set_forge(shop, FORGE if has_token else None)
    script, expected, remark = CASES[case]
    assert remark in await shop.open(script)
    subject = shop.run("git status --porcelain; git log -1 --format=%s")
    assert f"{subject} {read_manifest(shop.clone).base}" == expected
    assert "Private" not in shop.run("git log --format=%s --ignore-missing HEAD main --")


async def test_an_ordinary_clone_has_no_note(shop):
    assert await shop.open(f"{PLAIN}; {MERGE}") == "🔏 Corral saw: No new push."


@CI
async def test_a_released_branch_stays_the_base_and_both_are_told_once(shop):
    await shop.start(f"{FEATURE}; {RELEASE}")
    advice = "looks merged into origin/main, but stays the base. To choose another, set"
    assert (await shop.runner.say("show prompt")).count(advice) == 2
    assert "looks merged" not in await shop.runner.say("show prompt") + await shop.enter()
    assert read_manifest(shop.clone).base == "feature"


@CI
@pytest.mark.parametrize("has_token", [True, False])
async def test_a_named_base_keeps_its_local_commits(shop, has_token):
    set_forge(shop, FORGE if has_token else None)
    assert "2 unpushed commits" in await shop.open(f"{PLAIN}; {PRIVATE}", base_branch="main")
    assert shop.run("git log -1 --format=%s") == "Private"


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        pytest.param(AWAY, "is unknown, and could not be fetched", marks=CI),
        ("git -C ~/remote update-ref -d HEAD", "has no default branch"),
    ],
)
async def test_local_commits_are_no_fallback(shop, script, reason):
    await shop.start(f"{SOURCES['empty']}; cd shop; {PRIVATE}; {script}")
    assert reason in (await shop.runner.run("hello")).detail


@pytest.mark.parametrize("has_token", [True, False])
async def test_a_forks_default_branch_follows_upstream(shop, has_token):
    upstreams = {"main": Upstream("upstream", "main", "big/shop")}
    set_forge(shop, dataclasses.replace(FORGE, upstreams=upstreams) if has_token else None)
    remarks = await shop.open(f"""{PLAIN}; git remote add -f upstream ~/seed
        git branch -qu upstream/main; git switch -qc wip; cd ~/seed; {COMMIT} Newer""")
    assert "from upstream/main" in remarks
    assert shop.run("git log -1 --format=%s") == "Newer"


@pytest.mark.parametrize(
    ("url", "subject"), [("git@forge.test:me/shop", "Feature"), ("ssh://nas.test/shop", "Two")]
)
async def test_without_a_token_another_remote_counts_on_the_same_server(shop, url, subject):
    set_forge(shop, None)
    await shop.open(f"""{PLAIN}; git clone -q --bare ~/remote ~/mine
        git remote set-url origin https://forge.test/acme/shop; git remote add mine {url}
        git config --global url.$HOME/remote.insteadOf https://forge.test/acme/shop
        git config --global url.$HOME/mine.insteadOf {url}
        git switch -qc feature; {COMMIT} Feature; git push -qu mine feature""")
    assert shop.run("git log -1 --format=%s") == subject


@pytest.mark.parametrize(("change", "fetches"), [("true", 0), (MERGE, 1)])
async def test_the_server_is_listed_once_and_only_news_is_fetched(
    shop, monkeypatch, change, fetches
):
    commands = []
    read_output = Git.read_output

    async def record(git, command, *arguments, **options):
        commands.append(command)
        return await read_output(git, command, *arguments, **options)

    monkeypatch.setattr(Git, "read_output", record)
    await shop.open(f"{PLAIN}; {change}")
    assert shop.run("git rev-parse HEAD") == shop.run("git -C ~/remote rev-parse HEAD")
    assert sum("--symref" in command for command in commands) == 1
    assert sum({"fetch", "origin"} <= set(command) for command in commands) == fetches


async def test_the_diff_and_the_second_task_use_the_default_branch(shop):
    await shop.open(f"{FEATURE}; {AS_CORRALS}; {SQUASH}; {PRIVATE}")
    shop.run(f"echo work >file; {COMMIT} Work -a; {PUSH}")
    diff = await shop.runner.say("!diff")
    assert "origin/main" in diff
    assert "Squash" not in diff
    assert "moving from main to" in shop.run("git reflog")
    shop.run(f"{PUSH}:main")
    await shop.runner.start(
        projects={"shop": {"path": str(shop.home / "shop")}}, default_project="shop"
    )
    assert MOVED in await shop.runner.say("show prompt")
