"""After its pushed branch was merged or deleted, a conversation goes on from the new base."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from corral.core.wire.chats import Chat
from corral.core.wire.work import Action
from corral.runner.handoff.locks import TerminalLocks
from corral.runner.network.plan import NetworkPlan
from corral.runner.projects.merges import moves, squashes, watch
from corral.runner.protocol.messages import Go
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.test_background_work import CHANNEL, SLEEP, ask, run_call, say
from tests.unit.runner.turns.test_cloning import COMMIT, PLAIN, PUSH, SOURCES, Shop
from tests.unit.runner.turns.test_second_task import OVER_SSH, confine
from tests.unit.runner.turns.test_second_task import server as server  # noqa: PLC0414  a fixture
from tests.unit.runner.turns.test_successors import list_clones

pytestmark = pytest.mark.suite("full")
QUICK = pytest.mark.suite("quick")
CI = pytest.mark.suite("ci")

MOVED = "The clone now continues from"
WORK = f"echo half >file; {COMMIT} Half -a; echo work >file; {COMMIT} Work -a"
OTHER = f"echo other >>other; git add other; {COMMIT} Other"
LATER = f"echo later >file; {COMMIT} Later -a"
SQUASH = f"{OTHER}; git merge -q --squash FETCH_HEAD; {COMMIT} Squash"
DELETE = "git -C ~/remote branch -D $branch"
MERGES = {
    "squash": SQUASH,
    "rebase": f"{OTHER}; git cherry-pick ..FETCH_HEAD",
    "merge": f"{OTHER}; git merge -q --no-edit FETCH_HEAD",
    "fast-forward": "git merge -q --ff-only FETCH_HEAD",
}
STATE = "git rev-parse HEAD; git status -s --ignored; git stash list; grep -r . * | sort"


@pytest.fixture
def shop(runner):
    return Shop(runner)


async def push_work(shop, source=PLAIN, work=f"{WORK}; {PUSH}"):
    await shop.open(source)
    shop.run(work)


def review(shop, script, branch="$(git branch --show-current)"):
    """Act as the forge, with the pushed branch in FETCH_HEAD."""
    shop.run(f"""branch={branch}; cd ~/seed; git fetch -q ~/remote $branch
        {script}; git push -q ~/remote HEAD""")


async def restart(shop, **settings):
    projects = {"shop": {"path": str(shop.home / "shop")}}
    await shop.runner.start(projects=projects, default_project="shop", checkouts_max=1, **settings)


async def return_later(shop, **fields):
    """Return the prompt that a new process got, and the notes for the chat."""
    await restart(shop)
    return await shop.runner.say("show prompt", **fields)


def assert_on_base(shop):
    assert shop.run("git status -s; git rev-parse HEAD") == shop.run("git -C ~/seed rev-parse HEAD")


async def poll_until(clock, awaitable):
    async with clock.passing_timers(watch.MergeWatch._schedule_poll):
        return await asyncio.wait_for(awaitable, WAIT_S)


@pytest.fixture
def seen(monkeypatch):
    """An event that is set when a look at the remote has found the branch's end."""
    event = asyncio.Event()
    find_fate = watch.FateFinder.find_fate

    async def observe(*arguments):
        if fate := await find_fate(*arguments):
            event.set()
        return fate

    monkeypatch.setattr(watch.FateFinder, "find_fate", observe)
    return event


@pytest.mark.variant("end")
@pytest.mark.parametrize("end", [DELETE, "true"], ids=["deleted", "kept"])
@pytest.mark.parametrize("kind", MERGES)
async def test_each_day_starts_from_the_merge(shop, kind, end):
    await push_work(shop)
    for _ in range(2):
        old = shop.run("git rev-parse HEAD")
        review(shop, f"{MERGES[kind]}; {LATER}; {end}")
        reply = await return_later(shop)
        assert reply.count(MOVED) == reply.count("was merged") == 2
        assert_on_base(shop)
        assert shop.run(f"git for-each-ref --contains {old}")
        assert "pushed branch" not in await return_later(shop)
        assert [one.work for one in await list_clones(shop.runner)] == [""]
        shop.run(f"git diff --exit-code main; {WORK}; git push -q")
        diff = await shop.runner.say("!diff")
        assert "-later\n+work" in diff
        assert "other" not in diff
        assert "Not in" not in diff


@CI
async def test_a_retry_and_an_ignored_file_keep_the_base_and_then_it_moves(shop):
    await push_work(shop)
    review(shop, f"{SQUASH}; {LATER}; {DELETE}")
    reply = await return_later(shop, chat=Chat("room", retry=True).encode().encode())
    assert reply.count("was merged into origin/main and deleted. The clone keeps its base") == 2
    shop.run("echo other | tee other >.git/info/exclude")
    assert await shop.runner.say("sh cat file other; rm other") == "work\nother"
    assert (await shop.runner.say("show prompt")).count(MOVED) == 2
    assert_on_base(shop)


@pytest.mark.parametrize("chat", [None, Chat(task="first"), Chat(start_by_ms=4 * 10**12)])
async def test_no_kind_of_retry_changes_the_base(shop, chat):
    await push_work(shop)
    await return_later(shop, chat=Chat(task="first").encode().encode())
    review(shop, SQUASH)
    await restart(shop, auto_continue=True)
    await shop.runner.say("!mode")
    fields = {"chat": chat.encode().encode()} if chat else {"resumed": True}
    assert "continues an earlier one" in await shop.runner.say("hello", **fields)
    assert not (shop.clone / "other").exists()


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        pytest.param(f"{COMMIT} More", "1 unpushed commit", marks=QUICK),
        ("echo mine >docs/page", "1 uncommitted change"),
        ("echo mine >other", "1 uncommitted change"),
        ("echo other >.git/info/exclude; echo mine >other", "the ignored file other"),
        ("echo other >.git/info/exclude; mkdir other; echo mine >other/a", "could not check out"),
        ("git update-index --skip-worktree file; echo la >file", "could not check out"),
        ("echo mine >file; git stash -q", "a stash"),
        ("git switch -qc side", "no longer on that branch"),
        ("git switch -q --detach", "no longer on that branch"),
        ("git rev-parse HEAD >.git/MERGE_HEAD", "a merge is still open"),
        ("touch .git/index.lock", "has locked it"),
    ],
)
async def test_a_clone_with_other_work_stays_as_it_is(shop, script, reason):
    await push_work(shop)
    review(shop, f"{SQUASH}; {LATER}; {DELETE}")
    before = shop.run(f"{script}; {STATE}")
    assert (await return_later(shop)).count(reason) == 2
    assert "pushed branch" not in await shop.runner.say("show prompt")
    assert shop.run(STATE) == before


@pytest.mark.parametrize("script", [OTHER, pytest.param("git cherry-pick FETCH_HEAD~", marks=CI)])
async def test_work_that_was_deleted_without_a_merge_counts_as_unpushed(shop, script):
    await push_work(shop)
    shop.run("echo '* merge=ours' >.git/info/attributes; git config merge.ours.driver true")
    review(shop, f"{script}; {DELETE}")
    assert (await return_later(shop)).count(
        "is gone from the remote. The clone keeps its base"
    ) == 2
    assert "pushed branch" not in await return_later(shop)
    assert shop.run("cat file") == "work"
    assert "unpushed commit" in (await list_clones(shop.runner))[0].work


@pytest.mark.parametrize(
    "work",
    [
        "true",
        WORK,
        PUSH,
        f"git pull -q origin main; {PUSH}",
        f"{COMMIT} Empty; {PUSH}",
        f"{WORK}; {PUSH}",
        f"git pull -q origin main; {WORK}; {PUSH}:main",
        pytest.param(f"{PUSH}; mv ~/remote ~/away", marks=CI),
    ],
)
async def test_nothing_happens_without_a_merge_or_a_deletion(shop, work):
    await shop.open(PLAIN)
    review(shop, OTHER, "main")
    refs = "git for-each-ref refs/heads refs/remotes refs/corral/cloned"
    before = shop.run(f"{work}; {STATE}; {refs}")
    assert "pushed branch" not in await return_later(shop)
    assert shop.run(f"{STATE}; {refs}") == before


@pytest.mark.parametrize(
    ("work", "script", "afterwards"),
    [
        (f"git switch -qc fix; {PUSH}", f"{OTHER}; {DELETE}", "true"),
        (f"{WORK}; {PUSH}:fix", f"{SQUASH}; {DELETE}", "true"),
        (f"git switch -qc fix; {WORK}; {PUSH} -u", f"{SQUASH}; {DELETE}", "git fetch -qp"),
        (f"git switch -qc fix; {WORK}; {PUSH}", MERGES["merge"], "git pull -q origin main"),
        (
            f"{WORK}; {PUSH}:fix",
            f"""git switch -qd FETCH_HEAD; {LATER}; git push -q ~/remote HEAD:fix
            git switch -q main; {LATER} -m Squash""",
            "true",
        ),
    ],
    ids=["no-commits", "other-name", "pruned", "pulled", "reviewed"],
)
async def test_a_branch_that_the_agent_named_is_followed(shop, work, script, afterwards):
    await push_work(shop, work=work)
    review(shop, script, "fix")
    shop.run(afterwards)
    assert MOVED in await return_later(shop)
    assert_on_base(shop)
    shop.run(f"{WORK}; git push -q")


@CI
async def test_a_squash_among_other_edits_of_its_file_is_found_in_the_sandbox(shop):
    confine(shop, readable=[shop.home / "remote"])
    source = f"(cd seed; git switch -qc next; seq 20 >file; {COMMIT} Long -a; git push ~/remote @)"
    work = f"sed -i 1d file; {COMMIT} Work -a; {PUSH}"
    await push_work(shop, f"{source}; {PLAIN}; git switch -q next", work)
    review(shop, f"echo 21 >>file; {COMMIT} Before -a; {SQUASH}; {LATER}")
    shop.run("""touch="touch $HOME/ran; touch $HOME/private"
        git config remote.origin.uploadpack "$touch/fetched; git upload-pack"
        echo '* filter=own' >.git/info/attributes
        git config filter.own.smudge "$touch/written; cat" """)
    assert f"{MOVED} origin/next" in await return_later(shop)
    assert shop.run("cat file; ls ~/private; test ! -e ~/ran") == "later\nfetched\nwritten"


async def test_an_isolated_clone_reaches_its_remote_through_the_proxy(shop, server):
    confine(shop, network=NetworkPlan(records=shop.home / "private", hosts=(server,)))
    await push_work(shop)
    review(shop, f"{SQUASH}; {DELETE}")
    shop.run(f"""git -C ~/remote update-server-info
        git remote set-url origin http://ada:hunter2%40@{server}/remote""")
    assert MOVED in await return_later(shop)
    assert_on_base(shop)


@pytest.mark.parametrize("kind", ["shallow", "blobless", "mirror", "other-name"])
async def test_clones_of_other_kinds_of_source_move(shop, kind):
    await push_work(shop, SOURCES[kind])
    review(shop, f"{SQUASH}; {LATER}")
    assert MOVED in await return_later(shop)
    assert_on_base(shop)


async def test_a_branch_in_a_fork_is_not_taken_for_deleted(shop):
    fork = "git clone -q --bare ~/remote ~/fork; git remote set-url --push origin ~/fork"
    await push_work(shop, f"{PLAIN}; {fork}")
    assert "pushed branch" not in await return_later(shop)
    review(shop, f"echo work >file; {COMMIT} Squash -a", "main")
    assert MOVED in await return_later(shop)


async def test_a_submodule_is_not_left_behind_its_new_base(shop):
    await push_work(shop, work=f"git submodule -q add ~/seed lib; {WORK}; {PUSH}")
    update = f"git update-index --cacheinfo 160000,$(git rev-parse @),lib; {COMMIT} Update"
    review(shop, f"{SQUASH}; {update}")
    assert "would change the submodule lib" in await return_later(shop)
    shop.run("git submodule -q deinit lib")
    assert MOVED in await return_later(shop)


@pytest.mark.parametrize("has_moved", [True, False])
@pytest.mark.parametrize("kind", ["squash", "merge"])
async def test_a_removed_clone_does_not_return_to_the_merged_branch(shop, kind, has_moved):
    await push_work(shop)
    review(shop, f"{MERGES[kind]}; {LATER}")
    shop.run("git -C ~/shop pull -q")
    if has_moved:
        await return_later(shop)
    await shop.enter(session="other")
    assert (MOVED in await shop.enter()) != has_moved
    assert_on_base(shop)


@CI
async def test_a_warm_turn_uses_the_last_poll_and_waits_for_no_remote(shop, clock, seen):
    await shop.open(PLAIN)
    session = await shop.runner.say(f"sh {WORK}; {PUSH}\nshow sessionId")
    review(shop, SQUASH)
    await poll_until(clock, seen.wait())
    shop.run(f"{OVER_SSH}; hook ~/bin/ssh 'tail -f /dev/null'")
    reply = await shop.runner.say("show sessionId")
    assert MOVED in reply
    assert reply.startswith(session)
    assert_on_base(shop)


async def test_a_merge_that_is_seen_during_a_turn_is_named_in_its_reply(
    shop, clock, monkeypatch, seen
):
    monkeypatch.setattr(watch, "POLLS_MAX", 0)
    await push_work(shop)
    review(shop, SQUASH)
    turn = asyncio.create_task(shop.runner.say("pause\nhello"))
    await poll_until(clock, seen.wait())
    shop.runner.resume_agent()
    assert "this request had already begun" in await turn
    assert not (shop.clone / "other").exists()
    assert MOVED in await shop.runner.say("hello")


@pytest.fixture
def held(monkeypatch):
    """A queue with an event for each look that has its result. The look ends once that is set."""
    looks = asyncio.Queue()
    find_fate = watch.FateFinder.find_fate

    async def hold(*arguments):
        fate = await find_fate(*arguments)
        may_end = asyncio.Event()
        looks.put_nowait(may_end)
        await may_end.wait()
        return fate

    monkeypatch.setattr(watch.FateFinder, "find_fate", hold)
    monkeypatch.setattr(watch.FateFinder, "is_unchanged", AsyncMock(return_value=False))
    return looks


@CI
async def test_a_merge_that_is_seen_after_a_later_push_is_still_named(
    shop, clock, monkeypatch, held
):
    monkeypatch.setattr(watch, "POLLS_MAX", 0)
    await push_work(shop)
    review(shop, f"{SQUASH}; {DELETE}")
    monkeypatch.setattr(watch, "POLLS_MAX", 60)
    assert "pushed branch" not in await shop.runner.say("hello")
    slow_look = await poll_until(clock, held.get())
    shop.run(f"{LATER}; {PUSH}")
    slow_look.set()
    (await poll_until(clock, held.get())).set()
    await poll_until(clock, held.get())  # so the look at the later push has ended
    news = "merged into origin/main and deleted. The clone keeps its base, because it has pushed"
    assert (await shop.runner.say("show prompt")).count(news) == 2
    assert "pushed branch" not in await shop.runner.say("show prompt")


@CI
async def test_a_poll_from_before_the_merge_does_not_replace_a_requests_look(shop, clock, held):
    await shop.open(PLAIN)
    await shop.runner.say(f"sh {WORK}; {PUSH}\nhello")
    await poll_until(clock, held.get())
    review(shop, SQUASH)
    turn = asyncio.create_task(shop.runner.say("pause\nhello"))
    (await asyncio.wait_for(held.get(), WAIT_S)).set()
    shop.runner.resume_agent()
    assert "this request had already begun" in await turn


async def test_a_remote_that_hangs_only_delays_the_start(shop, clock):
    await push_work(shop)
    shop.run(f"{OVER_SSH}; hook ~/bin/ssh 'tail -f /dev/null'")
    reply = asyncio.create_task(return_later(shop))
    assert await clock.pass_timer(watch.MergeWatch.look_now) == 20
    assert "pushed branch" not in await reply


@pytest.mark.parametrize("user", [pytest.param("command", marks=QUICK), "terminal"])
async def test_a_clone_that_is_in_use_stays(shop, clock, monkeypatch, seen, user):
    monkeypatch.setattr(TerminalLocks, "is_in_use", lambda *_: True)
    shop.runner.has_desk = user == "terminal"
    await shop.open(PLAIN)
    command = "tail -f /dev/null >/dev/null 2>&1 &" if user == "command" else ""
    await shop.runner.say(f"sh {WORK}; {PUSH}; {command}\ntool execute tail\nhello")
    review(shop, SQUASH)
    await poll_until(clock, seen.wait())
    assert "is using it" in await shop.runner.say("hello")
    assert not (shop.clone / "other").exists()


@CI
async def test_the_clone_moves_once_its_background_work_is_stopped(shop, clock, seen):
    await shop.start(PLAIN)
    await shop.enter(channel=CHANNEL)
    await say(shop.runner, f"sh {WORK}; {PUSH}\n{run_call('serve', SLEEP)}")
    review(shop, SQUASH)
    await poll_until(clock, seen.wait())
    assert "is using it" in await say(shop.runner, "hello")
    assert await ask(shop.runner, Action.STOP) == [("command", "serve", "ended")]
    assert MOVED in await say(shop.runner, "hello")
    assert_on_base(shop)


@pytest.mark.parametrize("edit", ["", pytest.param("echo mine >file", marks=QUICK)])
async def test_half_a_checkout_is_undone_and_later_edits_stay(shop, monkeypatch, edit):
    await push_work(shop)
    review(shop, f"{SQUASH}; git rm -qr docs; echo flat >docs; git add docs; {LATER}")
    is_halfway = asyncio.Event()

    async def stop_halfway(*_):
        shop.run("rm -r docs file; echo flat >docs; printf ot >other; touch .git/index.lock")
        is_halfway.set()
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr(moves, "check_out", stop_halfway)
        await restart(shop)
        shop.runner.table.handle(Go((await shop.runner.prepare("hello")).turn, 1))
        await asyncio.wait_for(is_halfway.wait(), WAIT_S)
    shop.run(edit)
    reply = await return_later(shop)
    if edit:
        assert shop.run("cat file; git status -s") == "mine\n M file"
    else:
        assert MOVED in reply
        assert_on_base(shop)


async def test_a_checkout_that_fails_halfway_is_undone(shop):
    await push_work(shop)
    review(shop, f"{SQUASH}; {LATER}")
    before = shop.run(f"""echo 'other filter=own' >.git/info/attributes
        git config filter.own.smudge false; git config filter.own.required true; {STATE}""")
    assert "could not check out" in await return_later(shop)
    assert shop.run(STATE) == before


@CI
async def test_other_content_in_the_same_files_is_no_merge(shop):
    await push_work(shop, work=f"echo work | tee file >new; git add .; {COMMIT} Work; {PUSH}")
    review(shop, f"echo work >file; echo rival >new; git add .; {COMMIT} Rival")
    assert "pushed branch" not in await return_later(shop)
    assert shop.run("cat new") == "work"


# Git reports that it cannot write or remove these files, and switches the branch all the same.
FAILED_WRITES = {
    "cut": "printf la >file",
    "old": "git show $old:file >file",
    "missing": "rm other",
    "left": "mkdir docs; git show $old:docs/page >docs/page",
}


def break_checkout(shop, damage, status=1):
    git = shop.run("command -v git")
    shop.run(f"""hook ~/bin/git 'case "$*" in *" checkout "*)
        cd {shop.clone}; old=$({git} rev-parse @); {git} "$@"; {damage}; exit {status}; esac
        exec {git} "$@"'""")


@pytest.mark.variant("end")
@pytest.mark.parametrize("end", [DELETE, "true"], ids=["same-branch", "new-branch"])
@pytest.mark.parametrize("kind", FAILED_WRITES)
async def test_a_checkout_that_switches_without_its_files_is_undone(shop, kind, end):
    await push_work(shop)
    review(shop, f"{SQUASH}; git rm -qr docs; {LATER}; {end}")
    before = shop.run(f"{STATE}; git branch")
    break_checkout(shop, FAILED_WRITES[kind], status=int(kind != "left"))
    reply = await return_later(shop)
    assert (reply.count("could not check out"), MOVED in reply) == (2, False)
    assert shop.run(f"rm ~/bin/git; {STATE}; git branch") == before
    assert MOVED in await return_later(shop)
    assert_on_base(shop)


@CI
async def test_a_file_that_git_cannot_write_whole_undoes_the_move(shop):
    await push_work(shop)
    review(shop, f"{SQUASH}; seq 9999 >file; {COMMIT} Long -a")
    limit = 'case "$*" in *" checkout "*) trap "" XFSZ; ulimit -f 8; esac'
    before = shop.run(f"""hook ~/bin/git '{limit}; exec '$(command -v git)' "$@"'; {STATE}""")
    assert (await return_later(shop)).count("could not check out") == 2
    assert shop.run(STATE) == before


@CI
async def test_a_move_that_cannot_be_undone_is_told_to_the_person_and_the_model(shop):
    await push_work(shop)
    review(shop, f"{SQUASH}; {LATER}")
    break_checkout(shop, "echo damaged >file")
    reply = await return_later(shop)
    assert (reply.count("Files may be old or incomplete"), MOVED in reply) == (2, False)


async def test_a_file_with_the_wrong_line_ends_does_not_undo_a_move(shop):
    await push_work(shop)
    files = r"printf 'a\r\n' >dos; git add dos; echo 'dos text' >.gitattributes; git add .git?*"
    review(shop, f"{SQUASH}; {files}; {COMMIT} Dos")
    break_checkout(shop, "touch -d tomorrow dos", status=0)
    assert MOVED in await return_later(shop)


RENAME = "git -C ~/remote branch -m main trunk"
SUGGESTION = f"git switch -qd FETCH_HEAD; {LATER}; git push -q ~/remote HEAD:"
SQUASH_SUGGESTION = f"git switch -q main; {LATER} -m Squash; {DELETE}"


@CI
async def test_without_a_base_a_deleted_branch_is_reported_and_its_clone_kept(shop):
    await push_work(shop)
    shop.run(f"branch=$(git branch --show-current); {RENAME}; {DELETE}")
    assert "did not confirm" in (await shop.runner.run("hello", session="second")).detail
    assert "did not confirm" in (await list_clones(shop.runner))[0].work
    news = "is gone from the remote. The clone keeps its base, because origin/main no longer exists"
    assert (await return_later(shop)).count(news) == 2
    assert "unpushed commits" in (await list_clones(shop.runner))[0].work


@pytest.mark.parametrize(
    ("script", "is_removed"),
    [
        (DELETE, False),
        (f"git cherry-pick FETCH_HEAD~; {DELETE}", False),
        ("git push -qf ~/remote HEAD:$branch", False),
        ("mv ~/remote ~/away", False),
        (f"{SUGGESTION}$branch; {SQUASH_SUGGESTION}", False),
        (f"{SUGGESTION}refs/pull/7/head; {SQUASH_SUGGESTION}", True),
        (f"{SUGGESTION}$branch", True),
        (f"{SQUASH}; {DELETE}", True),
        (f"{MERGES['merge']}; git push -q ~/remote main; {RENAME}; {DELETE}; exit", True),
    ],
)
async def test_an_abandoned_clone_is_removed_only_if_the_remote_has_its_work(
    shop, script, is_removed
):
    await push_work(shop)
    review(shop, f"{script}; git push -q ~/remote main || true; exit")
    await shop.runner.run("hello", session="second")
    assert shop.clone.exists() != is_removed


async def test_the_originals_earlier_copy_of_a_continued_branch_is_no_proof(shop):
    await push_work(shop, work=f"{WORK}; {PUSH}; git -C ~/shop fetch -q")
    await shop.enter(session="second")
    assert "continues the pushed branch" in await shop.enter()
    shop.run(f"branch=$(git branch --show-current); {DELETE}; git -C ~/shop fetch -qp")
    assert "did not confirm" in (await shop.runner.run("hello", session="second")).detail


@pytest.mark.parametrize("end", ["true", "git -C ~/seed branch -D fix"])
async def test_a_submodules_pushed_work_needs_a_copy_too(shop, end):
    await shop.open(f"{PLAIN}; git submodule -q add ~/seed lib; {COMMIT} Lib; {PUSH}")
    shop.run(f"""git submodule -q update --init; cd lib; git switch -qc fix; {COMMIT} Fix; {PUSH}
        git switch -qd @~; {end}""")
    await shop.runner.run("hello", session="second")
    assert shop.clone.exists() == (end != "true")


async def test_a_clone_on_an_empty_branch_is_removed(shop):
    await shop.open(f"{PLAIN}; git remote remove origin; git switch -q --orphan new")
    await shop.runner.say("hello", session="second")
    assert not shop.clone.exists()


@pytest.mark.parametrize("proof", ["refs/pull/7/head", "refs/merge-requests/7/head", "look", ""])
async def test_a_squashed_suggestion_is_a_merge_if_git_has_seen_it(shop, proof):
    await push_work(shop)
    review(shop, f"{SUGGESTION}{proof if '/' in proof else '$branch'}; exit")
    if proof == "look":
        assert "pushed branch" not in await return_later(shop)
    review(shop, SQUASH_SUGGESTION)
    reply = await return_later(shop)
    assert ("was merged" in reply, "is gone" in reply) == (bool(proof), not proof)
    assert shop.run("cat file") == ("later" if proof else "work")


COUNT_BYTES = """hook ~/spy 'git upload-pack "$@" | tee -a ~/sent'
    git config remote.origin.uploadpack ~/spy"""


@CI
async def test_each_object_is_downloaded_once_and_each_trial_merge_runs_once(shop, monkeypatch):
    trials = []
    adds_nothing = squashes._adds_nothing

    async def count(clone, base, commit):
        trials.append(base)
        return await adds_nothing(clone, base, commit)

    monkeypatch.setattr(squashes, "_adds_nothing", count)
    await push_work(shop, work=f"{WORK}; {PUSH}; {COUNT_BYTES}")
    for _ in range(3):
        review(shop, f"head -c 100000 /dev/urandom >file; {COMMIT} Big -a")
        assert "pushed branch" not in await return_later(shop)
    assert 300_000 < (shop.home / "sent").stat().st_size < 350_000
    assert len(trials) == len(set(trials)) == 3
    assert [one.work for one in await list_clones(shop.runner)] == [""]


@pytest.mark.parametrize("kind", [pytest.param("plain", marks=CI), "shallow", "blobless", "sha256"])
async def test_an_idle_poll_reads_no_other_branch(shop, monkeypatch, seen, kind):
    polls = asyncio.Queue()
    reads = []
    read_branches = watch.read_branches

    def hand_over(watcher):
        polls.put_nowait(watcher)

    monkeypatch.setattr(watch.MergeWatch, "_schedule_poll", hand_over)
    monkeypatch.setattr(watch, "read_branches", lambda one: reads.append(1) or read_branches(one))
    source = SOURCES.get(kind, PLAIN) + f"; {PUSH}" * (kind == "sha256")
    await push_work(shop, source, f"{COMMIT} Work; {PUSH}; {PUSH}:unrelated; {COUNT_BYTES}")
    shop.run("git update-ref -d refs/remotes/origin/unrelated")
    await shop.runner.say("hello")
    watcher = await polls.get()
    await watcher.close()
    await watcher._look()
    shop.run(": >~/sent")
    reads.clear()
    await watcher._look()
    sent = (shop.home / "sent").read_bytes()
    assert (b"refs/heads/main" in sent, b"unrelated" in sent, reads) == (True, False, [])
    assert shop.run("find .git -type l") == ""
    shop.run("git -C ~/remote branch -D $(git branch --show-current)")
    await watcher._look()
    assert seen.is_set()
