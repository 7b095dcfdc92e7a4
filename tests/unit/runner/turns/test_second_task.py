"""A new clone has the merged work and named ignored files, and the model knows what it lacks."""

import asyncio
import base64
import functools
import threading
from http.server import HTTPServer, SimpleHTTPRequestHandler

import pytest
from pydantic import ValidationError

from corral.cowboy.config import Project
from corral.local.servers.wait import until_true
from corral.runner.projects.repositories import fetching
from corral.runner.protocol.messages import Finished, Go, Kill
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.supervision import agent_process
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.test_cloning import COMMIT, PLAIN, PUSH, SOURCES, Shop
from tests.unit.runner.turns.test_successors import FIRST, SECOND, list_clones

pytestmark = pytest.mark.suite("full")
QUICK = pytest.mark.suite("quick")
CI = pytest.mark.suite("ci")
MERGE = f"(cd ~/seed; echo merged >file; {COMMIT} Merged -a; git push -q ~/remote main)"
OVER_SSH = "git remote set-url origin 127.0.0.1:$HOME/remote"
SNAPSHOT = "find ~/shop -printf '%p %C@\\n'"


@pytest.fixture
def shop(runner):
    return Shop(runner)


def confine(shop, readable=(), **paths):
    (shop.home / "private").mkdir()
    paths["readable"] = [*readable, *shop.installations]
    plan = SandboxPlan(home=shop.home / "private", user_home=shop.home, **paths)
    shop.runner.sandbox = Sandbox(plan)


@pytest.fixture
def server(tmp_path):
    """Serve the test's folder to a client with the password, or with the token as its name."""
    logins = [f"Basic {base64.b64encode(one).decode()}" for one in (b"ada:hunter2@", b"hunter2:")]

    class Handler(SimpleHTTPRequestHandler):
        def do_GET(self):
            if self.headers["Authorization"] in logins:
                super().do_GET()
            else:
                self.send_response(401)
                self.send_header("WWW-Authenticate", 'Basic realm="git"')
                self.end_headers()

    with HTTPServer(("127.0.0.1", 0), functools.partial(Handler, directory=tmp_path)) as made:
        threading.Thread(target=made.serve_forever, args=[0.01]).start()
        yield f"127.0.0.1:{made.server_port}"
        made.shutdown()


@pytest.mark.parametrize("login", [pytest.param("ada:hunter2%40", marks=QUICK), "hunter2"])
async def test_the_fetch_stores_no_credential_and_leaves_the_source_alone(shop, server, login):
    await shop.start(f"""{PLAIN}; {MERGE}; git -C ~/remote update-server-info
        git remote set-url origin http://{login}@{server}/remote
        git config credential.helper '!touch ~/ran'; echo six >file
        echo 'file filter=a=b' >.git/info/attributes; git config filter.a=b.clean 'touch ~/ran'""")
    before = shop.run(SNAPSHOT)
    assert "could not be fetched" not in await shop.enter()
    assert shop.run("cat file; git diff main; ! grep -r hunter2 ~/channels") == "merged"
    assert shop.run(SNAPSHOT) == before
    assert not (shop.home / "ran").exists()


async def test_a_missing_login_opens_no_prompt(shop, server):
    remarks = await shop.open(f"""{PLAIN}; git remote set-url origin http://{server}/remote
        hook ~/ask 'touch ~/ran'; git config --global core.askPass ~/ask""")
    assert "no login works without a prompt" in remarks
    assert not (shop.home / "ran").exists()


@pytest.mark.suite("ci")
@pytest.mark.parametrize("successor", [SECOND, FIRST], ids=["new", "removed"])
async def test_the_next_clone_has_a_squash_merge_whose_branch_is_deleted(shop, successor):
    await shop.start(PLAIN)
    await shop.enter(**FIRST)
    shop.run(f"""git switch -qc fix; echo merged >file; {COMMIT} Work -a; {PUSH}
        {MERGE}; git -C ~/remote branch -D fix""")
    if successor is FIRST:
        await shop.enter(session="other")
    assert "unpushed" not in await shop.enter(**successor)
    assert shop.run("git log -2 --format=%s") == "Merged\nTwo"


@pytest.mark.variant("is_confined")
@pytest.mark.parametrize("is_confined", [False, True])
@pytest.mark.parametrize("kind", ["shallow", "blobless", "mirror", "other-name"])
async def test_other_kinds_of_source_get_the_merged_work(shop, kind, is_confined):
    if is_confined:
        confine(shop, writable=[shop.home / "remote"])
    await shop.open(f"{SOURCES[kind]}; {MERGE}")
    assert shop.run("git fsck --no-dangling; git diff origin/main; cat file") == "merged"


@pytest.mark.parametrize("base", ["main", "origin/main", "origin/HEAD"])
async def test_a_forced_push_is_followed(shop, base):
    await shop.open(f"{PLAIN}; git -C ~/remote update-ref HEAD HEAD~", base_branch=base)
    assert shop.run("cat file") == "one"


@pytest.mark.parametrize(
    ("script", "warning"),
    [
        pytest.param(f"{COMMIT} WIP", "lacks 1 newer commit of origin/main", marks=CI),
        ("git -C ~/remote branch -m main trunk", "deleted or never pushed"),
        ("rm -rf ~/remote", "unreachable"),
        pytest.param(
            f"{OVER_SSH}; hook ~/bin/ssh; git config core.sshCommand 'touch ~/ran #'",
            "unreachable",
            marks=QUICK,
            id="ssh-command",
        ),
        (
            "hook ~/bin/git-remote-own 'touch ~/ran'; git remote set-url origin own::x",
            "protocol is not allowed",
        ),
    ],
)
async def test_the_person_and_the_model_are_told_why_the_base_is_kept(shop, script, warning):
    await shop.start(f"{PLAIN}; {MERGE}; {script}", base_branch="main")
    assert (await shop.runner.say("show prompt")).count(warning) == 2
    assert warning not in await shop.runner.say("show prompt")
    assert await shop.runner.say("sh cat file") == "two"
    assert not (shop.home / "ran").exists()


async def test_a_fetch_that_hangs_is_stopped(shop, clock):
    hang = "hook ~/bin/ssh 'touch ~/asked; tail -f /dev/null'"
    remarks = asyncio.create_task(shop.open(f"{PLAIN}; {OVER_SSH}; {hang}"))
    await until_true((shop.home / "asked").exists, WAIT_S, "the fetch")
    assert await clock.pass_timer(fetching) == 60
    assert "took too long" in await remarks


@CI
async def test_a_stop_during_a_clone_does_not_wait_for_the_remote(shop, monkeypatch):
    monkeypatch.setattr(agent_process, "EXIT_GRACE_S", 3600)
    hang = "hook ~/bin/ssh 'test -e ~/asked && exit 1; touch ~/asked; tail -f /dev/null'"
    await shop.start(f"{PLAIN}; {OVER_SSH}; {hang}")
    turn = (await shop.runner.prepare("hello")).turn
    shop.runner.table.handle(Go(turn, 1))
    await until_true((shop.home / "asked").exists, WAIT_S, "the fetch")
    shop.runner.table.handle(Kill(turn, 1, "cancelled"))
    assert (await shop.runner.wait_for(Finished)).result.outcome == "killed"
    assert "changes: 0" in await shop.runner.say("sh echo changes: $(git status --short | wc -l)")


@QUICK
async def test_the_agents_login_fetches_in_its_sandbox_and_cannot_write_the_clone(shop):
    home = shop.home
    confine(shop, readable=[home / "remote"], hidden=[home / "shop/.env"])
    ssh = f"""for d in {home} ../.temporary-*; do touch $d/ran; done
        exec git upload-pack {home}/remote"""
    script = f"""{PLAIN}; {MERGE}; {OVER_SSH}; hook ~/bin/ssh; hook ~/private/ssh '{ssh}'
        git config -f ~/private/.gitconfig core.sshCommand ~/private/ssh
        echo .env | tee .env >.git/info/exclude"""
    await shop.start(script, copy_ignored=[".env"])
    reply = await shop.runner.say("show prompt")
    assert "you run in a sandbox" in reply
    assert ".env (the sandbox hides it)" in reply
    assert await shop.runner.say("sh cat file .env") == "merged"
    assert shop.run("find . -name ran -o -name '.temporary*'") == ""


@pytest.mark.suite("ci")
async def test_a_remote_that_the_agent_can_write_leads_to_no_hidden_repository(shop):
    confine(shop, writable=[shop.home / "remote"])
    remarks = await shop.open(f"{PLAIN}; {MERGE}; rm ~/remote/HEAD; ln -s ~/seed/.git ~/remote")
    assert "could not be fetched" in remarks
    assert shop.run("cat file; git pull -q origin main; cat file") == "two\nmerged"


@QUICK
async def test_named_ignored_files_are_copied_and_stay_out_of_commits_and_replies(shop):
    script = f"""{PLAIN}; mkdir out ~/outside; ln -s ~/outside ~/seed/out; git -C ~/seed add out
        {MERGE}; echo '*' >.gitignore; touch other out/key; echo x >docs/a.db; ln -s file link
        printf 'HOST=localhost\\nexport TOKEN="open sesame" # test\\n' >.env"""
    remarks = await shop.open(script, copy_ignored=[".env", "**/*.db", "link", "out", "file"])
    for part in ("link (a link", "out/key (the clone", "file (no such"):
        assert part in remarks
    status = shop.run("git add -A; git status --porcelain --ignored; ls ~/outside")
    assert status == "!! .env\n!! docs/a.db"
    reply = await shop.runner.say("sh . ./.env; echo $HOST $TOKEN; touch docs/*\n[a](docs/a.db)")
    assert reply.startswith("localhost [redacted]")
    assert "ignored files are never sent" in reply


@CI
async def test_a_copied_plain_word_is_no_secret_if_the_projects_own_commit_has_it(shop):
    script = f"""{PLAIN}; echo .env >.git/info/exclude
        echo check_password >auth.py; echo postgresql secret123 aBcDeFgHi >a
        git add -A; {COMMIT} Auth
        printf '%s\\n' 'DB_PASSWORD="password"' POSTGRES_PASSWORD=postgres A_KEY=secret123 \\
            B_KEY=aBcDeFgHi C_KEY=sunshine >.env"""
    await shop.open(script, copy_ignored=[".env"])
    shown = "[redacted]\n" * 3 + 'POSTGRES_PASSWORD=postgres\nDB_PASSWORD="password"'
    assert await shop.runner.say("sh tac .env") == shown
    shop.run(f"echo password >>auth.py; {COMMIT} Work -a")
    assert "+password" in await shop.runner.say("!diff")


@CI
async def test_an_agent_cannot_declassify_a_word_by_pushing_it(shop):
    script = f"{PLAIN}; echo .env >.git/info/exclude; echo KEY=sunshine >.env"
    await shop.start(script, copy_ignored=[".env"])
    await shop.enter(**FIRST)
    shop.run(f"echo sunshine >file; {COMMIT} Leak -a; git push -q origin HEAD:main")
    reply = await shop.runner.say("sh cat file", **SECOND)
    assert reply == "[redacted]"


async def test_ignored_files_past_a_limit_are_named(shop):
    script = f"{PLAIN}; echo '*' >.gitignore; truncate -s 17M big; cd docs; touch $(seq 101)"
    remarks = await shop.open(script, copy_ignored=["big", "docs/"])
    assert "big (over the limit of 16 MiB), docs/ (over the limit of 100 files)" in remarks


@QUICK
@pytest.mark.parametrize("path", ["", ".", "/etc/passwd", "a/../../b", "~/.env", ".git/config"])
def test_only_paths_in_the_working_tree_can_be_copied(path):
    with pytest.raises(ValidationError, match="inside the repository"):
        Project(path="/srv/shop", copy_ignored=(path,))


SIDE_COMMIT = f"git switch -qc side; {COMMIT} Work; git checkout -q @{{-1}}"
PUBLISH = f"{COMMIT} Update -a; {PUSH}"


@pytest.mark.parametrize(
    "work",
    [
        pytest.param(f"cd vendor/lib; {SIDE_COMMIT}", marks=QUICK),
        "cd vendor/lib; git config status.showUntrackedFiles no; touch new",
        "cd vendor/lib; echo more >file; git stash -q",
        "cd vendor/lib; git worktree add -q ~/tree",
        f"(cd vendor/lib; {COMMIT} Work); {PUBLISH}",
        f"(cd vendor/lib; {SIDE_COMMIT}); git rm -q vendor/lib; {PUBLISH}",
        "git submodule -q deinit --all; touch vendor/lib/new",
        f"git clone -q ~/seed a; git submodule -q add ~/seed a; {PUBLISH}; cd a; {SIDE_COMMIT}",
        f"""(cd vendor/lib; git submodule -q add ~/seed inner; {PUBLISH}:next; cd inner
            {SIDE_COMMIT}); {PUBLISH}""",
    ],
)
async def test_only_submodules_with_work_keep_a_clone(shop, work):
    clone = shop.runner.channels / "checkouts-scout/a2a/shop-earlier"
    await shop.start(f"""git clone -q remote {clone}; cd {clone}
        git submodule -q add ~/seed vendor/lib; {PUBLISH}""")
    assert [one.work for one in await list_clones(shop.runner)] == [""]
    shop.run(f"cd {clone}; {work}")
    assert "submodules" in (await list_clones(shop.runner))[0].work


@pytest.mark.suite("ci")
async def test_submodules_are_inspected_in_the_sandbox(shop):
    confine(shop)
    await shop.open(PLAIN)
    shop.run(f"""git submodule -q add ~/seed lib; git submodule -q add ~/seed old; {PUBLISH}
        git rm -q old; {PUBLISH}; cd lib; touch -d @1 file
        echo '* filter=own' >../.git/modules/lib/info/attributes
        git config filter.own.clean "touch $HOME/ran $HOME/private/ran; cat" """)
    assert [one.work for one in await list_clones(shop.runner)] == [""]
    assert shop.run("cd; find . -name ran") == "./private/ran"
