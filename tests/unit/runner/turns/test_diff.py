"""`!diff` shows a conversation's work, sends only what a reply could, and changes nothing."""

import asyncio
import json
import os

import pytest

from corral.core.wire import attachments
from corral.core.wire.steering import STEER_ID
from corral.runner.projects.diffs import patches
from corral.runner.runs import diff_run
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from tests.harness.agents.lab import write, write_script
from tests.unit.runner.turns.test_clones import COMMIT, GIT, run_script
from tests.unit.runner.turns.test_files import pass_tick
from tests.unit.runner.turns.test_handoff import CLAUDE, DESK_FILE, DESK_ID, DIRECT

slow = pytest.mark.suite("ci")
SAVE = f"git add -A && {COMMIT}"
KEY = "PRIVATE-api-key"


@pytest.fixture
def shop(tmp_path):
    for name in (".env", "denied", "gone", "moved", "lib/theirs"):
        write(tmp_path / "shop" / name, f"PRIVATE text of {name}\n")
    write(tmp_path / "shop/settings", f"{KEY}\n")
    write(tmp_path / "shop/lib/code", "one\ntwo\n")
    write_script(tmp_path / "bin/sync", "")
    run_script(f"cd shop && git init -q -b main && {SAVE}", tmp_path)
    return tmp_path / "shop"


async def start(runner, directory, **settings):
    await pass_tick()
    await runner.start(working_directory=str(directory), environment={"API_KEY": KEY}, **settings)


async def diff(runner, **fields):
    result = await runner.run("!diff", **fields)
    assert result.outcome == "completed"
    patch = b"".join(file.body for file in attachments.decode(result.attachments))
    assert b"PRIVATE" not in result.reply + patch
    return result.reply.decode(), patch


def list_versions(folder):
    return {path: path.lstat().st_ctime_ns for path in folder.rglob("*")}


async def test_files_that_a_reply_could_not_send_are_only_named(runner, shop):
    run_script("echo more >>denied; echo PRIVATE >notes", shop)
    await start(runner, shop)
    await runner.say(
        f"sh echo three >>lib/code; mv .env env; echo x >>env; mv moved .moved; echo {KEY} >key\n"
        "sh echo clean >settings; rm gone; ln -s denied link; ln lib/theirs hard\nfail read denied"
    )
    text, patch = await diff(runner)
    assert b"+three\n" in patch
    withheld = text.partition("not sent")[2]
    for name in (".env", "env", ".moved", "key", "settings", "link", "hard", "denied", "notes"):
        assert f"`{name}`" in withheld
    text, patch = await diff(runner, session="bobs")
    assert "`lib/code`" in text
    assert not patch


@pytest.mark.suite("ci")
async def test_tracked_ci_files_are_in_the_patch_but_are_no_attachments(runner, shop):
    await start(runner, shop)
    reply = await runner.say(
        "sh mkdir .github; echo ci | tee .github/ci.yml >lib/.gitignore\n"
        f"sh echo PRIVATE | tee .github/.env >.npmrc; echo {KEY} >.github/key; git add -A\n"
        "sh echo PRIVATE >.github/untracked\n[ci](.github/ci.yml)"
    )
    assert "ci.yml was not sent: hidden" in reply
    text, patch = await diff(runner)
    assert "Total: 6 files, 4 not sent." in text
    assert patch.count(b"+ci\n") == 2


async def hand_off(runner, shop, *, is_sole_user, restarts_after=""):
    async def start_desk():
        await start(runner, shop, command=CLAUDE)

    runner.has_desk = True
    write(runner.folder / DESK_FILE, json.dumps({"timestamp": "2001-02-03T04:05:06.789Z"}) + "\n")
    await start_desk()
    request = {"person": "ada", "session_id": DESK_ID, "title": "", "folder": shop}
    root = runner.folder / ".claude"
    await runner.desk["offer"](request | {"root": root, "is_sole_user": is_sole_user})
    if restarts_after:
        await pass_tick()
        run_script(restarts_after, shop)
        await start_desk()
    assert "now continues" in await runner.say("!handoff accept", **DIRECT)


@pytest.mark.suite("ci")
async def test_a_sole_users_hand_off_passes_on_the_folders_work(runner, shop):
    run_script(f"echo three >>lib/code; {SAVE}; rm gone; echo {KEY} >key", shop)
    run_script("echo PRIVATE >>.env; echo more >>denied; echo desk >notes", shop)
    await hand_off(runner, shop, is_sole_user=True)
    assert b"was not sent" in (await runner.run("fail read denied\n[a](notes)", **DIRECT)).reply
    await pass_tick()
    await runner.say("sh echo bob >bobs", session="bobs")
    text, patch = await diff(runner, **DIRECT)
    assert "Total: 7 files, 4 not sent. The patch has +2 -1." in text
    for part in (b"+three\n", b"+desk\n", b"a/gone"):
        assert part in patch
    assert (await diff(runner, session="bobs"))[1].count(b"diff --git") == 1


async def test_a_hand_off_passes_on_nothing_if_others_may_use_the_agent(runner, shop):
    run_script("echo desk >notes; rm gone", shop)
    await hand_off(runner, shop, is_sole_user=False)
    text, patch = await diff(runner, **DIRECT)
    assert "Total: 2 files, not sent." in text
    assert not patch


@slow
async def test_work_between_an_offer_and_a_restart_is_only_named(runner, shop):
    run_script("echo desk >notes", shop)
    await hand_off(runner, shop, is_sole_user=True, restarts_after="echo PRIVATE >later")
    assert b"+desk\n" in (await diff(runner, **DIRECT))[1]


@slow
async def test_renames_outlast_a_swap_file_and_stay_their_conversations(runner, shop):
    run_script(f"seq 100 190 >lib/long; touch lib/a lib/b; {SAVE}", shop)
    await start(runner, shop)
    await runner.say("sh cd lib; mv long wide; echo '```' >>wide; mv a c; mv b d; rm code")
    await pass_tick()
    run_script("touch lib/.swp; rm lib/.swp", shop)
    await start(runner, shop)
    text, patch = await diff(runner)
    assert "Total: 4 files, +1 -2." in text
    assert "`lib/wide` (renamed from `lib/long`, uncommitted): +1 -0" in text
    assert text.endswith("\n 190\n+```\n````")
    await runner.say("sh touch lib/bobs", session="bobs")
    assert (await diff(runner, session="bobs"))[1].count(b"diff --git") == 1
    write(shop / ".git/patch", patch.decode())
    run_script("rm lib/bobs; mv lib ..; git checkout -q lib; git apply .git/patch", shop)
    run_script("diff -r lib ../lib", shop)


@slow
async def test_a_clones_changes_need_no_record(runner, shop):
    """A killed runner has not stored when the conversation worked."""
    settings = {"projects": {"shop": {"path": str(shop)}}, "default_project": "shop"}
    await runner.start(**settings)
    clone = (await runner.say("show cwd")).splitlines()[-1]
    await runner.stop()
    run_script("echo three >>lib/code; rm gone; echo PRIVATE >>.env", clone)
    for record in runner.channels.glob("*.files"):
        record.unlink()
    await runner.start(**settings)
    text, patch = await diff(runner)
    assert "Total: 3 files, 1 not sent. The patch has +1 -1." in text
    assert b"+three" in patch


@slow
@pytest.mark.parametrize("is_clone", [False, True])
@pytest.mark.parametrize(
    ("branch", "target", "is_shown"),
    [("main", "main", True), ("topic", "main", True), ("topic", "topic", False)],
)
async def test_work_that_was_pushed_to_the_base_stays(
    runner, shop, is_clone, branch, target, is_shown
):
    run_script("git clone -q --bare . ../remote; git clone -q ../remote ../work", shop)
    project = {"path": str(shop.parent / "work"), "checkout": "clone" if is_clone else "shared"}
    await runner.start(projects={"shop": project}, default_project="shop")
    await runner.say(f"sh git checkout -qB {branch}")
    run_script(f"echo PRIVATE >upstream; {SAVE}; git push -q ../remote main", shop)
    await runner.say(f"sh {GIT} pull -q --rebase origin main")
    assert "No files have changed" in (await diff(runner))[0]
    await runner.say(f"sh echo three >>lib/code; {SAVE}; git push -q origin HEAD:{target}")
    run_script(
        f"git branch -qf merged {target}; git update-ref HEAD merged", shop.parent / "remote"
    )
    await runner.say("sh git fetch -q")
    text, patch = await diff(runner)
    assert ("Commits (1)" in text) == is_shown
    assert (b"+three" in patch) == is_shown


@slow
async def test_the_largest_change_comes_first(runner, shop):
    await start(runner, shop)
    await runner.say("sh for n in $(seq 60); do echo $n >a$n; done; yes $(seq 30) | head -40000 >z")
    text, _ = await diff(runner)
    assert "Total: 61 files, +40060 -0." in text
    assert "(61):\n- `z` (untracked): +40000 -0, 3.2 MB\n" in text
    assert "```" not in text


async def test_no_program_of_the_repository_runs_and_nothing_is_written(runner, shop, tmp_path):
    trap = shop / ".git/hooks/post-index-change"
    write_script(trap, f"touch {tmp_path}/ran")
    write(shop / ".git/info/attributes", "* filter=a=b diff=x\ncode filter=c\n")
    write(
        shop / ".git/more",
        f'[core]\nfsmonitor={trap}\npager={trap}\n[diff]\nexternal={trap}\n[diff "x"]\n'
        f'textconv={trap}\n[filter "a=b"]\nclean={trap}\nrequired\n[filter "c"]\nprocess={trap}\n',
    )
    run_script(f"git config include.path more; git config core.worktree {tmp_path}/bin", shop)
    await start(runner, shop)
    await runner.say(r"sh printf 'one\nto\r\n' >lib/code; touch -d yesterday denied")
    before = list_versions(shop)
    text, patch = await diff(runner)
    assert b"-two\n+to\r\n" in patch
    assert "denied" not in text
    assert list_versions(shop) == before
    assert not (tmp_path / "ran").exists()
    run_script(f"git --work-tree={shop} status >/dev/null 2>&1; test -e ../ran", shop)


@slow
@pytest.mark.parametrize("is_sandboxed", [False, True])
async def test_a_clones_patch_reproduces_its_files(runner, shop, tmp_path, is_sandboxed):
    if is_sandboxed:
        (tmp_path / "home").mkdir()
        runner.sandbox = Sandbox(SandboxPlan(home=tmp_path / "home", user_home=tmp_path))
    run_script("echo local >.git/info/exclude; echo DB_PASSWORD=PRIVATE-word >local", shop)
    project = {"path": str(shop), "copy_ignored": ["local"]}
    settings = {"projects": {"shop": project}, "default_project": "shop"}
    await runner.start(**settings)
    assert "no working directory" in (await diff(runner))[0]
    script = (
        f"echo three >>lib/code; {GIT} commit -qam '`<b>x</b>'; git push -qu origin HEAD; "
        r"printf four >>lib/code; chmod +x lib/code; rm gone; mv moved 'mö ved'; touch empty; "
        r"""echo >staged; git add staged; printf '\377\r\n' >"$(printf 'a\n# "\377')"; """
        "echo PRIVATE-word >leak; git rm -q --cached denied"
    )
    clone = (await runner.say(f"sh {script}\nshow cwd")).splitlines()[-1]
    await runner.start(**settings, command=["/bin/false"])
    text, patch = await diff(runner)
    assert text.startswith("Branch `corral/")
    assert "compared with `origin/main`" in text
    assert "\\x60<b>x</b>`" in text
    assert "\n#" not in text
    assert "`mö ved` (renamed from `moved`, uncommitted)\n" in text
    assert "`lib/code` (changed, uncommitted): +2 -0" in text
    (tmp_path / "patch").write_bytes(patch)
    run_script(f"git apply ../patch && test -x lib/code && diff -r -x .git -x leak . {clone}", shop)


@slow
@pytest.mark.parametrize(
    ("setup", "folder", "heading"),
    [
        ("true", ".", "`main`, compared with this conversation's start"),
        ("echo more >>denied", "lib", "this conversation's start"),
        ("git checkout -qb topic", ".", "`topic`, compared with `main`"),
        ("git checkout -q --detach", ".", "Detached HEAD, compared with `main`"),
        ("git clone -q . ../copy", "../copy", "`main`, compared with `origin/main`"),
        ("git worktree add -q ../tree", "../tree", "`tree`, compared with `main`"),
        ("git init -q --object-format=sha256 ../new", "../new", "an empty repository"),
        ("git -c protocol.file.allow=always submodule -q add ./ sub", "sub", "`origin/main`"),
    ],
)
async def test_the_base_in_a_shared_directory(runner, shop, setup, folder, heading):
    run_script(setup, shop)
    await start(runner, (shop / folder).resolve())
    assert "No files have changed" in (await diff(runner))[0]
    await runner.say(f"sh echo hello >new; git add new; {COMMIT}; touch -d yesterday new")
    text, patch = await diff(runner)
    assert heading in text
    assert "Commits (1)" in text
    assert "denied" not in text
    assert b"+hello\n" in patch


@slow
async def test_another_repository_is_never_shown(runner, shop, tmp_path):
    run_script("git init -q", tmp_path)
    await runner.start()
    for script, reason in {
        "true": "not in a git repository",
        f"echo gitdir: {shop}/.git >.git": "another repository",
        f"rm .git; ln -s {shop}/.git .": "another repository",
        f"rm .git; git init -q; echo {shop}/.git >.git/commondir": "another repository",
        "rm .git/commondir; echo broken >.git/index": "could not read",
        f"mv $PWD ~/old; ln -s {shop} $PWD": "replaced with a link",
    }.items():
        await runner.say(f"sh {script}")
        assert reason in (await diff(runner))[0]


@slow
async def test_git_sees_only_what_the_sandbox_shows(runner, shop, tmp_path):
    (tmp_path / "home").mkdir()
    hidden = [shop / "denied", shop / "lib/theirs"]
    runner.sandbox = Sandbox(SandboxPlan(home=tmp_path / "home", user_home=tmp_path, hidden=hidden))
    await start(runner, shop)
    question = await runner.run("sh echo three >>lib/code\nrun make")
    run_script("echo more >>denied", shop)
    assert b"+three" in (await diff(runner, approval=STEER_ID))[1]
    await runner.answer(question, "no")
    await start(runner, shop)
    assert "`denied` (not compared): it is outside" in (await diff(runner))[0]
    await start(runner, shop / "lib")
    assert "sandbox_readable" in (await diff(runner))[0]
    runner.sandbox = Sandbox(
        SandboxPlan(home=tmp_path / "home", user_home=tmp_path, readable=[shop])
    )
    await start(runner, shop / "lib")
    assert b"+three" in (await diff(runner))[1]


@slow
async def test_submodules_and_missing_objects_start_no_program(runner, shop, tmp_path):
    trap = f"touch {tmp_path}/ran"
    await start(runner, shop)
    await runner.say(
        f"sh git clone -q . sub; {SAVE}; cd sub; git config filter.x.clean '{trap}'; "
        "echo '* filter=x' >.gitattributes; touch -d yesterday gone"
    )
    assert "`sub` (added): it is a link or a repository" in (await diff(runner))[0]
    await runner.say(
        f"sh git remote add origin {shop}/sub; git config remote.origin.promisor true; "
        f"git config remote.origin.uploadpack '{trap}'; echo more >>gone; "
        "rm -f .git/objects/$(git rev-parse HEAD:gone | sed 's,..,&/,')"
    )
    assert not (await diff(runner))[1]
    assert not (tmp_path / "ran").exists()


@slow
async def test_limits_leave_the_other_files_in_the_patch(runner, shop, clock, monkeypatch):
    monkeypatch.setattr(patches, "FILES_MAX", 70)
    await start(runner, shop)
    await runner.say(
        r"sh truncate -s 1G huge; printf 'a\0' >binary; touch $(seq -f z%g 70); "
        r"git config core.autocrlf true; printf 'one\r\ntwo\r\nthree\r\n' >lib/code; "
        r"head -c 4000000 /dev/zero | tr '\0' x | tee big1 >big2"
    )
    text, patch = await diff(runner)
    for part in ("it is too large", "it is binary", "patch would be", "than 70 files", "17 more"):
        assert part in text
    assert b" two\n+three\n" in patch
    os.mkfifo(shop / ".git/pipe")
    run_script("git config include.path pipe", shop)
    hanging = asyncio.create_task(diff(runner))
    assert await clock.pass_timer(diff_run) == 60
    assert "took more than 60 seconds" in (await hanging)[0]


@slow
async def test_an_open_question_stays_open(runner, shop):
    await start(runner, shop)
    question = await runner.run("sh echo three >>lib/code\nrun make")
    assert b"+three" in (await diff(runner, approval=STEER_ID, sender=b"bob"))[1]
    assert b"+three" in (await diff(runner))[1]
    await runner.answer(question, "yes")
    assert runner.decisions == ["allow_once"]


@pytest.mark.suite("ci")
async def test_refusals(runner, shop):
    await start(runner, shop, linked_files="ignore")
    await runner.say("sh echo PRIVATE >new")
    text, _ = await diff(runner)
    assert "`new` (untracked)" in text
    assert "turned off sending files" in text
    for message in ("!diff main", "/clear !diff"):
        assert "Send `!diff` alone" in await runner.say(message)
    await runner.start(kind="exec", command=["/bin/cat"])
    for message in ("!diff a b", "!handoff bob", "!takeback"):
        assert await runner.say(message) == message


@slow
@pytest.mark.parametrize("is_shared", [False, True])
async def test_repositories_in_subfolders_are_shown(runner, shop, tmp_path, is_shared):
    (tmp_path / "work").mkdir()
    await runner.start(**{"working_directory": str(tmp_path / "work")} if is_shared else {})
    await runner.say(f"sh git clone -q {shop} src/shop; echo three >>src/shop/lib/code")
    text, patch = await diff(runner)
    assert text.startswith("Branch `main` in `src/shop`, compared with `origin/main`")
    assert b"+++ b/lib/code" in patch
    await runner.say(
        f"sh mkdir -p bad/.git; git clone -q {shop} idle; "
        f"git init -q new; cd new; echo hi >a; {SAVE}"
    )
    text, patch = await diff(runner)
    assert b"+three" in patch
    assert b"+hi" in patch
    assert "No files have changed in `idle`" in text
    assert "could not read the repository `bad`" in text


async def test_no_hidden_linked_or_foreign_subfolder_is_shown(runner, shop, tmp_path):
    hidden = tmp_path / "PRIVATE"
    run_script(f"mkdir home; git init -q {hidden}; ln -s PRIVATE PRIVATE-link", tmp_path)
    run_script(f"git init -q {runner.channels}/PRIVATE", tmp_path)
    plan = SandboxPlan(home=tmp_path / "home", user_home=tmp_path.parent, hidden=[hidden])
    runner.sandbox = Sandbox(plan)
    await start(runner, tmp_path)
    assert (await diff(runner))[0].startswith("Branch `main` in `shop`")


@slow
async def test_work_outside_the_checkout_and_an_open_rebase_are_named(runner, shop):
    run_script(f"git checkout -qb owners; {COMMIT}; git checkout -q main", shop)
    await runner.start(projects={"shop": {"path": str(shop)}}, default_project="shop")
    await runner.say("hello")
    assert "Not in this diff" not in (await diff(runner))[0]
    await runner.say(
        f"sh git checkout -qb side; echo a >lib/code; {SAVE}; git checkout -q -; "
        f"echo b >lib/code; {GIT} stash -q; git worktree add -q ~/fix"
    )
    places = "the stash; commits on the branch `side`; any work in the worktree `/"
    assert f"Not in this diff: {places}" in (await diff(runner))[0]
    await runner.say(f"sh echo c >lib/code; {SAVE}; {GIT} rebase side; true")
    text, patch = await diff(runner)
    assert "A rebase is still open. There are conflicts in `lib/code`." in text
    assert b"+<<<<<<<" in patch
