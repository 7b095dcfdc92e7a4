"""A new clone behaves like its source, and the first reply says where it does not."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.suite("full")

COMMIT = "git commit -q --allow-empty -m"
PUSH = "git push -q origin HEAD"
RULES = ".claude/settings.local.json"
HOOK = r"""hook() {
    mkdir -p $(dirname $1); printf '#!/bin/sh\n%s\n' "${2:-echo stopped; exit 1}" >$1; chmod +x $1;
}"""
SETTINGS = """
[user]
name = Ada
email = private@example.org
[init]
defaultBranch = main
[uploadpack]
allowFilter = true
[protocol "file"]
allow = always
"""
SEED = f"""
git init -q seed; cd seed; mkdir docs; echo one | tee file >docs/page; git add .; {COMMIT} One
echo two >file; {COMMIT} Two -a; cd ..; git clone -q --bare seed remote
"""
PLAIN = "git clone -q remote shop; cd shop"


class Shop:
    """The source `shop`, and the repository `remote` that it comes from."""

    def __init__(self, runner, settings="", **variables):
        """The `variables` are for the test's own git commands."""
        self.runner = runner
        self.settings = SETTINGS + settings
        self.variables = variables
        self.installations = []  # which a sandbox must show
        self.home = self.clone = runner.folder

    def run(self, script):
        """Run in the newest clone, as the agent would."""
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.home), **self.variables}
        command = ["/bin/sh", "-ec", f"exec 2>&1\n{HOOK}\n{script}"]
        done = subprocess.run(
            command, cwd=self.clone, env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout
        return done.stdout.strip()

    async def start(self, script, **project):
        (self.home / ".gitconfig").write_text(self.settings)
        self.run(f"hook bin/sync true; {SEED}{script}")
        projects = {"shop": {"path": str(self.home / "shop"), **project}}
        await self.runner.start(projects=projects, default_project="shop", checkouts_max=1)

    async def enter(self, **fields):
        """Return the runner's notes."""
        reply = await self.runner.say("show cwd", **fields)
        (directory,) = re.findall(r"(?m)^/.*", reply)
        self.clone = Path(directory)
        return reply.replace(directory, "").strip()

    async def open(self, script, **project):
        await self.start(script, **project)
        return await self.enter()


@pytest.fixture
def shop(runner):
    return Shop(runner)


@pytest.mark.suite("quick")
async def test_identity_hooks_and_deny_rules_apply_and_credentials_stay_behind(shop):
    rules = {"deny": ["Read(./file)"], "ask": ["Bash(git push:*)"]}
    settings = {"permissions": rules | {"allow": ["Bash"]}, "env": {"KEY": "hunter2"}}
    remarks = await shop.open(
        f"""{PLAIN}; {COMMIT} WIP
        git config user.email work@example.org; git config http.extraHeader hunter2
        git remote add fork https://ada:hunter2@127.0.0.1:1/shop
        git config url.https://hunter2@127.0.0.1:1/.insteadOf forge:
        git config lfs.url ssh://ada:hunter2@127.0.0.1:1/lfs
        hook ~/check; ln -s ~/check .git/hooks/pre-push; git config core.hooksPath ci
        hook ci/pre-push .git/hooks/pre-push; hook ci/post-index-change 'touch ~/ran'
        touch ci/private; echo six >file; git config core.fsmonitor 'touch ~/ran #'
        echo 'file filter=own' >.git/info/attributes; git config filter.own.clean 'touch ~/ran'
        git config --global core.hooksPath '~/all'; hook ~/all/reference-transaction 'touch ~/ran'
        mkdir .claude; echo '{json.dumps(settings)}' >{RULES}""",
        base_branch="main",
    )
    assert not (shop.home / "ran").exists()
    assert json.loads((shop.clone / RULES).read_text()) == {"permissions": rules}
    assert shop.run(f"git add -A; {COMMIT} Work; git show --format=%ae") == "work@example.org"
    assert "stopped" in shop.run(f"! {PUSH}")
    assert shop.run("git log --format=%s origin/main..") == "Work\nWIP"
    assert "hunter2" not in remarks + (shop.clone / ".git/config").read_text()
    for part in ("1 unpushed commit", "WIP", "env, allow", "credentials", "http.extraheader"):
        assert part in remarks
    assert shop.run("find . -type l -o -name private") == ""
    trusted = shop.run("git config -f ../../checkouts-*/*/.trust/* --get-all safe.directory")
    assert set(trusted.split()) == {f"{shop.home}/shop", f"{shop.home}/shop/.git"}


@pytest.mark.suite("quick")
async def test_a_checkout_has_each_hook_in_the_settings_turned_off(shop):
    """The filter reports the settings of its git, which may be too old to run such a hook."""
    await shop.open(f"""{PLAIN}; echo 'file filter=spy' >.git/info/attributes
        git config --global filter.spy.smudge 'git config --list >~/seen; cat'
        git config --global hook.a=b.command true
        git config --global hook.a=b.event post-checkout""")
    seen = shop.run("cat ~/seen").split()
    assert {"hook.a=b.enabled=false", "hook.post-checkout.enabled=false"} <= set(seen)


async def test_the_clone_needs_no_global_settings(shop):
    await shop.open(f"""{PLAIN}; git config -f ~/work user.email work@example.org
        git config --global includeIf.gitdir:~/shop/.path '~/work'
        git config --global url.$HOME/.insteadOf home:; git remote set-url origin home:remote
        mkdir -p ~/.config/git; echo .env >~/.config/git/ignore; echo notes >.git/info/exclude""")
    shop.run(f"rm -r ~/.gitconfig ~/.config; touch .env notes; git add -A; {COMMIT} Work; {PUSH}")
    assert shop.run("git show --format='%an %ae'") == "Ada work@example.org"


HOOKS = {
    "link-out": "hook ~/check; ln -s ~/check .git/hooks/pre-push",
    "link-in": f"""hook tools/helper; hook tools/check '$(dirname $(readlink -f $0))/helper'
        git add .; {COMMIT} Tools; ln -s ../../tools/check .git/hooks/pre-push""",
    "linked-directory": "hook ~/all/pre-push; rm -r .git/hooks; ln -s ~/all .git/hooks",
    "committed": f"hook ci/pre-push; git add .; {COMMIT} Hook; git config core.hooksPath $PWD/ci",
    "untracked": "hook ci/pre-push; git config core.hooksPath ci",
    "global": """hook .git/hooks/pre-push; hook ~/hooks/pre-push .git/hooks/pre-push
        hook ~/hooks/reference-transaction 'touch ~/ran'
        git config --global core.hooksPath '~/hooks'""",
    "husky": f"""hook .husky/pre-push; git add .; {COMMIT} Husky; git config core.hooksPath .husky/_
        hook .husky/_/pre-push '. $(dirname $0)/h'; echo '*' >.husky/_/.gitignore
        echo 'sh $(dirname $0)/../$(basename $0)' >.husky/_/h""",
}


@pytest.mark.parametrize("kind", HOOKS)
async def test_hooks_are_the_clones_own(shop, kind):
    assert "Not " not in await shop.open(f"{PLAIN}; {HOOKS[kind]}", base_branch="main")
    assert not (shop.home / "ran").exists()
    assert shop.run("git status --porcelain") == ""
    assert "stopped" in shop.run(f"! {PUSH}")
    shop.run(f"hook $(git rev-parse --git-path hooks)/pre-push true; {PUSH}")
    assert "stopped" in shop.run(f"cd ~/shop; ! {PUSH}:other")


@pytest.mark.parametrize(
    "script",
    [f"echo {{}} >{RULES}", "echo '!.claude/**' >.gitignore", f"ln -s ~/rules {RULES}"],
    ids=["tracked", "included-again", "link"],
)
async def test_rules_stay_out_of_commits_and_cover_the_clones_path(shop, script):
    text = json.dumps({"permissions": {"deny": ["Read(~/shop/file)"]}})
    await shop.open(
        f"{PLAIN}; mkdir .claude; {script}; git add .; {COMMIT} X; {PUSH}; echo '{text}' >{RULES}"
    )
    assert f"Read(/{shop.clone}/file)" in (shop.clone / RULES).read_text()
    assert shop.run(f"git add -A; git status --porcelain; cat ~/shop/{RULES}") == text


@pytest.mark.suite("quick")
async def test_a_committed_link_or_pattern_leaks_nothing(shop):
    rules = json.dumps({"permissions": {"deny": ["Read(~/shop/file)"]}})
    await shop.open(f"""{PLAIN}; mkdir .claude ~/outside; echo '{{"key": "hunter2"}}' >~/login
        ln -s ~/login {RULES}; echo '!*' >.gitignore; mkdir hooks; ln -s ~/outside hooks/lib
        git add .; {COMMIT} Links; {PUSH}; echo '{rules}' >.claude/settings.json; rm hooks/lib
        hook hooks/pre-push; hook hooks/lib/helper; git config core.hooksPath hooks""")
    copied = (shop.clone / RULES).read_text()
    assert f"Read(/{shop.clone}/file)" in copied
    assert "hunter2" not in copied
    assert shop.run("git status --porcelain; ls ~/outside; cat ~/login") == '{"key": "hunter2"}'


async def test_only_the_first_reply_names_what_is_absent_or_lost(shop):
    remarks = await shop.open(
        f"""{PLAIN}; git submodule -q add ~/seed lib; echo .env >.gitignore
        git add .; {COMMIT} More; echo six >file; touch .env opencode.json
        echo 'file filter=own' >.git/info/attributes; git config filter.own.clean 'touch ~/ran'
        mkdir .claude; echo broken >{RULES}; ln -s gone .git/hooks/pre-push
        hook ci/pre-commit; touch ci/private; git config core.hooksPath ci""",
        base_branch="main",
    )
    assert "ci/" in remarks
    assert shop.run("ls ci") == "pre-commit"
    absent, lost = remarks.split("Not carried over")
    for part in (
        "from main",
        "uncommitted edits (file)",
        "submodules (lib)",
    ):
        assert part in absent
    for part in ("pre-push", RULES, "opencode.json", "filter.*.clean"):
        assert part in lost
    assert not (shop.home / "ran").exists()
    assert await shop.enter() == ""


@pytest.mark.suite("ci")
async def test_only_notes_that_matter_follow_the_answer(shop):
    await shop.start(f"""{PLAIN}; echo .venv | tee .venv >.git/info/exclude
        git config rerere.enabled true""")
    assert await shop.runner.say("sh echo Done.") == "Done."
    shop.run("echo six >shop/file")
    reply = await shop.runner.say("sh echo Done.", session="second")
    assert reply == "Done.\n\n(Not in the clone: uncommitted edits (file).)"
    assert "lacks ignored files (.venv)" in await shop.runner.say("show prompt", session="third")


async def test_the_description_outlasts_an_agent_that_cannot_start(shop):
    await shop.start(f"{PLAIN}; {COMMIT} WIP")
    settings = {"projects": {"shop": {"path": str(shop.home / "shop")}}, "default_project": "shop"}
    await shop.runner.start(command=["/bin/false"], **settings)
    assert (await shop.runner.run("hello")).outcome != "completed"
    await shop.runner.start(**settings)
    assert "leaves out 1 local commit" in await shop.enter()


@pytest.mark.parametrize(
    ("base", "subject"),
    [("side", "Side"), ("main", "WIP"), ("origin/main", "Two"), ("stable", "One")],
)
async def test_a_project_names_its_base(shop, base, subject):
    script = f"{PLAIN}; {PUSH}~:refs/heads/stable; {COMMIT} WIP; git switch -qc side; {COMMIT} Side"
    remarks = await shop.open(script, base_branch=base)
    assert shop.run("git log -1 --format=%s") == subject
    assert ("unpushed" in remarks) == (subject in ("Side", "WIP"))
    assert shop.run("git branch -r") == shop.run("git -C ~/shop branch -r")


SOURCES = {
    "shallow": "git clone -q --depth=1 file://$HOME/remote shop",
    "blobless": "git clone -q --filter=blob:none file://$HOME/remote shop",
    "treeless": "git clone -q --filter=tree:0 -o forge file://$HOME/remote shop",
    "shallow-partial": "git clone -q --depth=1 --filter=blob:none file://$HOME/remote shop",
    "sparse": "git clone -q --sparse remote shop",
    "sparse-partial": "git clone -q --sparse --filter=blob:none file://$HOME/remote shop",
    "worktree": "git clone -q remote other; git -C other worktree add -q ../shop",
    "submodule": "git init -q top; git -C top submodule -q add ~/remote lib; ln -s top/lib shop",
    "bare": "git -C remote remote remove origin; ln -s remote shop",
    "mirror": "git clone -q --mirror remote shop",
    "alternates": "git clone -q --shared seed shop; git -C shop remote set-url origin ~/remote",
    "empty": "git init -q shop; git -C shop remote add origin ~/remote",
    "detached": f"{PLAIN}; git switch -q --detach; {COMMIT} Loose",
    "sha256": f"""rm -rf remote; export GIT_DEFAULT_HASH=sha256; git init -q --bare remote
        {PLAIN}; {COMMIT} One""",
    "other-name": "git clone -q -o forge remote shop; git -C shop remote add backup ~/seed",
    "branch-in-the-way": f"{PLAIN}; git switch -qc corral",
    "relative": f"{PLAIN}; git remote set-url origin ../remote",
    "push-url": "git clone -q seed shop; git -C shop config remote.origin.pushurl ../remote",
}


@pytest.mark.parametrize("kind", SOURCES)
async def test_git_works_and_a_pushed_branch_is_continued(shop, kind):
    await shop.open(SOURCES[kind])
    assert shop.run("git status --porcelain; find .git -name alternates") == ""
    shop.run(f"touch work; git add .; {COMMIT} Work; git log -p; git fsck; git gc -q; {PUSH}")
    await shop.enter(session="second")
    assert "continues the pushed branch" in await shop.enter()
    shop.run(f"ls work; {COMMIT} More; {PUSH}")
    assert shop.run("git -C ~/remote log -2 --format=%s --branches=corral") == "More\nWork"


async def test_a_branch_that_the_agent_named_is_continued_while_it_exists(shop):
    await shop.open(PLAIN)
    shop.run(f"git switch -qc fix; {COMMIT} Work; {PUSH}")
    for change, remark, subject in (
        ("mv ~/remote ~/away", "origin/fix could not be fetched", "Two"),
        ("mv ~/away ~/remote", "continues the pushed branch origin/fix", "Work"),
        ("git -C ~/remote branch -D fix", "origin/fix no longer exists", "Two"),
    ):
        await shop.enter(session="second")
        shop.run(change)
        assert remark in await shop.enter()
        assert shop.run("git log -1 --format=%s") == subject


@pytest.mark.parametrize(
    ("script", "base", "reason"),
    [
        (PLAIN, "nonesuch", "base_branch nonesuch does not exist"),
        (f"{SOURCES['blobless']} --no-checkout; rm -rf remote", "", "it is a partial clone"),
    ],
)
async def test_a_refusal_gives_the_reason(shop, script, base, reason):
    await shop.start(script, base_branch=base)
    assert reason in (await shop.runner.run("hello")).detail


async def test_a_source_on_an_empty_branch_gives_an_empty_clone_and_says_why(shop):
    remarks = await shop.open(f"{PLAIN}; git remote remove origin; git switch -q --orphan new")
    assert "current branch has no commits" in remarks
    assert shop.run("ls; git show main:file") == "two"


async def test_lfs_files_have_their_content_or_the_reply_says_so(shop):
    if not shutil.which("git-lfs"):
        remarks = await shop.open(f"""{PLAIN}; echo 'file filter=lfs' >.gitattributes; git add .
            {COMMIT} Big; {PUSH}; hook .git/lfs/objects/ab/cd/abcd
            hook .git/hooks/post-checkout 'exit 2'
            git config filter.lfs.clean 'git-lfs clean'; git config filter.lfs.required true""")
        assert "git-lfs is not on the agent's PATH" in remarks
        assert shop.run("cat file") == "two"
        return
    await shop.open(
        f"""{PLAIN}; git lfs install --local; git lfs track big; echo content >big
        git add .; {COMMIT} Big""",
        base_branch="main",
    )
    assert shop.run("git status --porcelain; cat big") == "content"
    shop.run(f"echo more >big; {COMMIT} More -a; {PUSH}")
    assert len(list(shop.home.glob("remote/lfs/objects/*/*/*"))) == 2


async def test_the_project_command_names_the_branch_that_is_checked_out(shop):
    await shop.open(PLAIN)
    shop.run(f"git switch -qc fix; {COMMIT} Work; {PUSH}")
    assert "on the branch `fix`" in await shop.runner.say("!project")
    await shop.enter(session="second")
    assert "on the branch `fix`" in await shop.runner.say("!project shop")


@pytest.mark.parametrize("link", [".claude", RULES])
async def test_rules_behind_a_link_that_the_runner_cannot_follow_are_named(shop, link):
    remarks = await shop.open(f"{PLAIN}; mkdir -p $(dirname {link}); ln -s ~/hidden {link}")
    assert f"the deny and ask rules in {RULES} (unreadable" in remarks


async def test_a_name_that_looks_like_markdown_is_shown_without_backslashes(shop):
    remarks = await shop.open(f"{PLAIN}; touch __init__.py notes~ plain_name 'x`*y*'")
    assert r"(`__init__.py`, `notes~`, plain_name, x\`\*y\*)" in remarks
