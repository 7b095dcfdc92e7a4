"""A clone in another home than the owner's has only what the server has, or `base_branch` names."""

import os
import shutil
import time

import pytest

from corral.runner.network.plan import NetworkPlan
from corral.runner.projects.clones import published_packs
from corral.runner.projects.clones.clone_requests import CloneRequest
from corral.runner.protocol import late
from corral.runner.sandbox import confinement
from corral.runner.sandbox.confinement import HomesPlan
from tests.harness import conda
from tests.harness.agents.lab import write
from tests.harness.forge.mocks import GitHubMock
from tests.unit.runner.forge.pushing.test_git_proxy import plan_mock
from tests.unit.runner.turns.test_cloning import COMMIT, PLAIN, PUSH, SOURCES, Shop
from tests.unit.runner.turns.test_homes import message
from tests.unit.runner.turns.test_merges import MOVED
from tests.unit.runner.turns.test_project_tokens import REMOTE
from tests.unit.runner.turns.test_published_bases import AWAY, CASES
from tests.unit.runner.turns.test_second_task import MERGE, confine

pytestmark = pytest.mark.suite("full")
QUICK = pytest.mark.suite("quick")
CI = pytest.mark.suite("ci")
OWNER = message("ada")
GUEST = message("bob")
# Each kind of work that only the original has. All its names and contents say "private".
PRIVATE_WORK = f"""git switch -qc private-side; echo private >private-file; git add private-file
    {COMMIT} Private; git tag private-tag; git switch -q -; git tag -am private private-note
    git config branch.private-side.remote origin; git config branch.private-side.merge refs/heads/a
    git notes add -m private; echo private stash >file; git stash -q
    {COMMIT} 'Private, and dropped'; git reset -q --hard HEAD~
    git init -q --bare ~/backup; git remote add backup ~/backup
    git update-ref refs/remotes/backup/private-copy private-side
    git update-ref refs/remotes/origin/private-deleted private-side
    {COMMIT} 'Private, and ahead'; touch private-untracked"""
PACKED = """git gc -q; git commit-graph write --reachable; git multi-pack-index write
    for pack in .git/objects/pack/*.pack; do touch ${pack%.pack}.keep; done"""
OBJECTS = "cat-file --batch-all-objects --batch-check='%(objectname)'"


@pytest.fixture
def shop(runner, monkeypatch):
    shop = Shop(runner)
    monkeypatch.setattr(confinement, "SYSTEM", (*confinement.SYSTEM, shop.home / "opt"))
    add_homes(shop)
    return shop


def add_homes(shop, **settings):
    for name in (".ssh/key", ".config/git/config"):
        write(shop.home / "all/common" / name, "")
    homes = HomesPlan(
        folder=shop.home / "all",
        owner="ada",
        client="bridge",
        post_key=shop.home / late.POST_KEY_FILE,
    )
    confine(shop, writable=[shop.home / "remote"], homes=homes, **settings)


def assert_only_published(shop, remarks):
    shop.run(f"git fsck --no-dangling; git -C ~/remote {OBJECTS} >~/published")
    assert shop.run(f"git {OBJECTS} 2>/dev/null | grep -vFxf ~/published || :") == ""
    files = "grep -rli private . --exclude=config --exclude-dir=logs; find . -ipath '*private*'"
    settings = "grep -i private .git/config .git/logs -rh | grep -v -e private@ -e url"
    assert shop.run(f"set +e; {files}; {settings}; find . -type f -links +1") == ""
    assert "private" not in remarks.lower()


@pytest.mark.parametrize(
    "script",
    [
        pytest.param(f"{PLAIN}; {PRIVATE_WORK}; {PACKED}; {MERGE}", marks=QUICK, id="packed"),
        pytest.param(f"{PLAIN}; {PRIVATE_WORK}; git switch -q private-side", id="on-its-branch"),
        pytest.param(f"{PLAIN}; {PRIVATE_WORK}; git switch -qd private-side", id="detached"),
        *(
            pytest.param(f"{SOURCES[kind]}; cd ~/shop; {PRIVATE_WORK}; {MERGE}", id=kind)
            for kind in ("shallow", "blobless", "shallow-partial", "worktree", "alternates")
        ),
    ],
)
async def test_a_guest_gets_no_private_work_by_name_or_by_id(shop, script):
    await shop.start(script)
    remarks = await shop.enter(**GUEST)
    assert_only_published(shop, remarks)
    assert shop.run("git status --porcelain; git diff main origin/HEAD; git diff main") == ""
    assert shop.run("git rev-parse HEAD") == shop.run("git -C ~/remote rev-parse HEAD")


def list_kept_packs(shop):
    return list(shop.runner.channels.glob("checkouts-scout/a2a/.published/*/*.pack"))


async def test_a_later_guest_gets_the_kept_pack_and_the_servers_newer_commits(shop):
    await shop.start(
        f"{PLAIN}; git tag -am One v1; git push -q origin v1 HEAD:side; {PRIVATE_WORK}"
    )
    await shop.enter(**GUEST)
    (kept,) = list_kept_packs(shop)
    before = kept.stat()
    shop.run(f"git -C ~/remote branch -qD side; {MERGE}")
    assert_only_published(shop, await shop.enter(**message("cy")))
    assert (shop.clone / ".git/objects/pack" / kept.name).exists()
    assert list_kept_packs(shop) == [kept]
    assert kept.stat().st_mtime_ns == before.st_mtime_ns
    assert shop.run("git rev-parse HEAD") == shop.run("git -C ~/remote rev-parse HEAD")


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(
            "git -C ~/remote update-ref HEAD HEAD~; git -C ~/remote gc -q --prune=now",
            marks=QUICK,
            id="withdrawn",
        ),
        pytest.param("chmod u+w {pack}; truncate -s 20 {pack}", id="damaged"),
    ],
)
async def test_a_later_guest_gets_no_kept_pack_that_is_no_longer_right(runner, monkeypatch, change):
    """Every conversation is a guest's here, which needs no sandbox."""
    monkeypatch.setattr(CloneRequest, "is_for_guest", True)
    shop = Shop(runner)
    await shop.start(f"{PLAIN}; echo later >file; {COMMIT} Three -a; {PUSH}")
    await shop.enter()
    shop.run(change.format(pack=list_kept_packs(shop)[0]))
    await runner.start(projects={"shop": {"path": str(shop.home / "shop")}}, default_project="shop")
    assert_only_published(shop, await shop.enter(session="second"))
    (kept,) = list_kept_packs(shop)
    shop.run(f"cmp {kept} .git/objects/pack/{kept.name}")


async def test_a_guest_gets_a_clone_where_git_refuses_hard_links(runner, monkeypatch):
    monkeypatch.setattr(CloneRequest, "is_for_guest", True)
    shop = Shop(runner)
    refusal = "echo fatal: hardlink different from source >&2; touch ~/refused; exit 128"
    git = f'case "$*" in *--no-hardlinks*) ;; clone*) {refusal};; esac; {shutil.which("git")} "$@"'
    assert_only_published(shop, await shop.open(f"{PLAIN}; {PRIVATE_WORK}; hook ~/bin/git '{git}'"))
    assert (shop.home / "refused").exists()


@QUICK
@pytest.mark.parametrize(("excess_s", "is_kept"), [(-3600, True), (1, False)])
def test_a_pack_is_kept_for_a_week(tmp_path, excess_s, is_kept):
    record = tmp_path / ".published/shop/record.json"
    write(record, "{}")
    built_s = time.time() - 7 * 24 * 3600 - excess_s
    os.utime(record, (built_s, built_s))
    published_packs.remove_expired(tmp_path)
    assert record.parent.exists() == is_kept


@pytest.mark.parametrize("case", CASES)
async def test_a_guest_starts_where_the_owner_does(shop, case):
    script, expected, _ = CASES[case]
    await shop.start(script)
    remarks = await shop.enter(**GUEST)
    shop.run("cd ~/remote; [ -e HEAD ] || mv away HEAD")
    assert_only_published(shop, remarks)
    assert "wip" not in remarks + shop.run("git reflog; git for-each-ref; cat .git/config")
    assert shop.run("git log -1 --format=%s") == expected.split()[0]


@CI
async def test_the_owner_keeps_the_local_branches(shop):
    await shop.start(f"{PLAIN}; {PRIVATE_WORK}")
    await shop.enter(**OWNER)
    assert shop.run("git show private-side:private-file") == "private"


@QUICK
@pytest.mark.parametrize("person", ["ada", "bob"])
async def test_only_the_owners_sandbox_shows_an_original_in_a_system_folder(shop, person):
    """A chat that has not chosen the project needs no clone."""
    original = shop.home / "opt/shop"
    write(original / "file", "private")
    shop.run(f"git init -q {original}; git -C {original} remote add origin ~/remote")
    (shop.home / "shop").symlink_to(original)
    projects = {"shop": {"path": str(shop.home / "shop")}}
    await shop.runner.start(projects=projects)
    reply = await shop.runner.say(f"sh echo has $(ls -A {original})", **message(person))
    assert reply == ("has .git file" if person == "ada" else "has")


@CI
async def test_a_guest_cannot_read_an_original_in_a_system_folder(shop):
    script = """mkdir opt; git clone -q remote opt/shop; ln -s opt/shop shop
        echo export COLOUR=teal >shop/env.sh"""
    await shop.start(script, environment_script="env.sh")
    look = f"sh echo $COLOUR $(ls -A {shop.home}/opt/shop)"
    assert await shop.runner.say(look, **GUEST) == "teal env.sh"
    assert ".git" in await shop.runner.say(look, **OWNER)


@CI
async def test_a_project_without_a_remote_is_shared_whole(shop):
    await shop.start(f"{PLAIN}; git remote remove origin; git branch side; {COMMIT} Local")
    await shop.enter(**GUEST)
    assert shop.run("git log --no-walk=unsorted --format=%s HEAD side") == "Local\nTwo"


@CI
async def test_a_named_base_is_shared_and_nothing_else(shop):
    await shop.start(
        f"{PLAIN}; {COMMIT} Shared; git branch next; {PRIVATE_WORK}", base_branch="next"
    )
    remarks = await shop.enter(**GUEST)
    assert shop.run("git log --no-walk=unsorted --format=%s HEAD main") == "Shared\nTwo"
    shop.run(f"{PUSH}:next")
    assert_only_published(shop, remarks)


@CI
async def test_the_server_decides_which_branches_and_tags_are_published(shop):
    await shop.start(f"""{PLAIN}; git tag -am One v1; git push -q origin v1 HEAD:side
        {COMMIT} Private; {PUSH}:withdrawn; git -C ~/remote branch -f withdrawn main
        git -C ~/remote tag v2; git tag -am private v2; git -C ~/remote gc -q --prune=now""")
    assert_only_published(shop, await shop.enter(**GUEST))
    assert shop.run("git tag; git log -1 --format=%s origin/side") == "v1\nv2\nTwo"


@CI
async def test_without_the_server_a_guest_gets_its_branches_as_last_fetched(shop):
    await shop.start(f"""{PLAIN}; {PUSH}:side; {PRIVATE_WORK}
        git branch -qrD origin/private-deleted; {AWAY}""")
    remarks = await shop.enter(**GUEST)
    assert "as last fetched" in remarks
    assert "Not in the clone: tags" in remarks
    shop.run("mv ~/remote/away ~/remote/HEAD; git show origin/side")
    assert_only_published(shop, remarks)


async def test_a_guest_gets_no_clone_of_what_was_never_pushed(shop):
    await shop.start(f"{SOURCES['empty']}; cd shop; {COMMIT} Private; {AWAY}")
    assert "could not be fetched" in (await shop.runner.run("hello", **GUEST)).detail


@pytest.mark.parametrize("kind", sorted(SOURCES.keys() - {"sha256"}))
async def test_a_guest_can_work_in_each_kind_of_source(shop, kind):
    await shop.start(SOURCES[kind])
    await shop.enter(**GUEST)
    shop.run(f"touch work; git add .; {COMMIT} Work; git log -p; git fsck; git gc -q; {PUSH}")


async def test_a_guests_work_is_compared_continued_and_followed_to_its_merge(shop):
    await shop.start(f"{PLAIN}; {PRIVATE_WORK}")
    await shop.enter(**GUEST)
    shop.run(f"echo work >file; {COMMIT} Work -a; {PUSH}")
    assert "origin/main" in await shop.runner.say("!diff", **GUEST)
    await shop.enter(**OWNER)
    remarks = await shop.enter(**GUEST)
    assert "continues the pushed branch" in remarks
    assert_only_published(shop, remarks)
    shop.run("git -C ~/remote update-ref refs/heads/main $(git rev-parse HEAD)")
    projects = {"shop": {"path": str(shop.home / "shop")}}
    await shop.runner.start(projects=projects, default_project="shop")
    assert MOVED in await shop.runner.say("show prompt", **GUEST)


@CI
async def test_a_guest_with_a_token_gets_the_servers_refs_and_can_push(runner, tmp_path):
    shop = Shop(runner)
    with GitHubMock(tmp_path / "forge") as mock:
        network = NetworkPlan(records=shop.home / "private")
        add_homes(shop, network=network, forges={"shop": plan_mock(mock, REMOTE)})
        write(shop.home / "secrets", f"SHOP_TOKEN={mock.token}")
        await shop.start(f"""git -C {mock.bare} tag v1; git clone -q {mock.bare} shop; cd shop
            git remote set-url origin {REMOTE}; touch file; git add file; {COMMIT} Private
            {PRIVATE_WORK}; rm -r ~/remote; ln -s {mock.bare} ~/remote""")
        mock.add_commit("main")
        projects = {"shop": {"path": str(shop.home / "shop")}}
        secrets = [shop.home / "secrets"]
        await runner.start(projects=projects, default_project="shop", env_files=secrets)
        assert_only_published(shop, await shop.enter(**GUEST))
        assert shop.run("git tag; git rev-parse HEAD") == f"v1\n{mock.read_branch('main')}"
        await runner.say(f"sh {COMMIT} Work; git push", **GUEST)
        branch = shop.run("git branch --show-current")
        assert mock.read_branch(branch) == shop.run("git rev-parse HEAD")


async def test_a_guest_gets_only_the_lfs_files_of_published_commits(shop, monkeypatch):
    conda.add_git_lfs(monkeypatch)
    await shop.start(f"""{PLAIN}; git lfs install --local; git lfs track big; echo old >big
        git add .; {COMMIT} Old; echo new >big; {COMMIT} New -a; {PUSH}
        echo private >big; {COMMIT} Private -a""")
    assert_only_published(shop, await shop.enter(**GUEST))
    assert shop.run("cat big; cat .git/lfs/objects/*/*/* | sort") == "new\nnew\nold"
