"""A task ends in a pull request on a real Gitea, which Corral follows until it is merged.

An ordinary user runs Corral in the lab, with the options of the tutorial.
"""

import contextlib
import os
import shlex
import signal
import time
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from corral.core import crashpoints
from corral.core.wire.push_line import LABEL
from corral.local.servers.wait import until_true
from corral.runner.follow import event_rules, poller, record_store, request_budget, tracker, turns
from corral.runner.forge.routes import list_token_forms
from tests.agents.test_isolation import lab, list_options
from tests.agents.test_overnight import (
    WAIT_S,
    Night,
    allow_steps,
    kill_everything,
    read_options,
    relay_server,
    skip_wait,
)
from tests.agents.test_private_home import run_script, set_up_account
from tests.agents.test_sandbox import open_shell
from tests.agents.test_work import call
from tests.contract.conftest import reachable
from tests.contract.local.test_account import accept_chat, alice, bot, server
from tests.harness.agents.lab import write, write_script
from tests.harness.bridge.account_stack import BOT_PASSWORD
from tests.harness.forge.gitea import GiteaRepository, run_gitea
from tests.unit.runner.turns.conftest import STUB

__all__ = ["alice", "bot", "lab", "reachable", "server"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
STEP = """exec >>.git/steps.log 2>&1
case $1 in
wait) until rm .git/checked 2>/dev/null; do sleep 0.2; done
    cowboy pr wait --settle 1; echo "wait: $?"; cowboy pr show ;;
search) (cat /proc/*/environ /proc/*/cmdline; git config -l; GIT_TRACE_CURL=1 git fetch
    find ~ "$CORRAL_CHANNEL_DIR/.." /tmp /run -type f -size -2000k ! -name seen -exec cat {} +
    ) >.git/seen 2>&1; true ;;
issue) cowboy issue show 2 && ./step second ;;
show) cowboy pr show ;;
read) cowboy issue show $2 >issue-$2 ;;
close) git add issue-$2 && git commit -qm "Fix $2" && git push &&
    cowboy pr open --title "Fix $2" --body "Closes #$2" ;;
edit) seq -f "$3 %g" $4 >$2 && git add $2 ;;
result) cowboy issue result $2 "$3" ;;
add) echo $2 >$2 && git add $2 && git commit -qm $2 && git push ;;
merge) git fetch && git merge -X ours --no-edit origin/main && git push ;;
*) echo $1 >$1 && git add $1 && git commit -qm $1 && git push && cowboy pr open --title $1 ;;
esac"""
POINTS = {
    "push": ("intended", "answered", "recorded"),
    "open": ("before_request", "after_response", "after_record"),
}
# A proxy takes neither arguments nor variables from a test, so the lab gets another module.
TRAP = """
def _stop_if_armed(name):
    if os.path.exists("{folder}/" + name):
        os.unlink("{folder}/" + name)
        os.kill(os.getpid(), signal.SIGSTOP)

set_observer(_stop_if_armed)
"""
SHORT_WAITS = {
    poller: "QUIET_INTERVAL_S = ACTIVE_INTERVAL_S = SOON_S = 3.0",
    event_rules: "REVIEW_WAIT_MS = SETTLE_MS = 0",
    request_budget: "PER_HOUR = 10**6",
}
FOLLOW_UPS = (
    "RUN{{./step show}}",
    "RUN{{./step add test}}",
    "PAUSE{{The check is mended.}} HOLD{{limited}} RUN{{./step show}}",
    "RUN{{./step add rename}}",
    "PAUSE{{The review is done.}} RUN{{./step show}}",
    "HOLD{{killed}} RUN{{./step merge}} ESCALATE THEN{{The conflict is resolved.}}",
)
TURN = "No person has sent this message."


@pytest.fixture(scope="module")
def gitea(tmp_path_factory):
    with run_gitea(tmp_path_factory.mktemp("gitea")) as made:
        yield made


class Shop:
    """A repository on the server, and its owner's checkout, which has no login."""

    def __init__(self, lab, gitea, homeserver):
        self._lab = lab
        self.forge = GiteaRepository(gitea)
        self.call = self.forge.call
        self.token = self.forge.token
        name = self.forge.repository
        self.base = lab.home / "up"
        relay_server(lab, gitea.url, urlsplit(gitea.url).port)
        relay_server(lab, homeserver.url, 8008)
        write_script(lab.home / "step", STEP)
        write(lab.home / "password", BOT_PASSWORD)
        write(lab.home / "token", f"GH_TOKEN={self.token}\n")
        self.shell = open_shell(lab)
        set_up_account(lab)
        script = f"""git clone -q {gitea.locate_with_login(name)} ~/src/shop; cd ~/src/shop
            mv ~/step .; git add .; git commit -qm step; git push -q
            git remote set-url origin {gitea.url}/{name}.git"""
        run_script(lab, script)
        self.options = ["--project-token=shop=GH_TOKEN", "--env-file=~/token", "--add", "--save"]
        self.options += ["--homeserver=http://127.0.0.1:8008", "--password-file=~/password"]

    def configure(self, agent):
        """Write the agent and its project into corral.toml."""
        project = 'projects.shop = { path = "~/src/shop", forge = "gitea" }'
        settings = shlex.quote(f"[agents.scout]\n{agent}\n{project}")
        run_script(self._lab, f"mkdir -m 700 ~/up; echo {settings} >~/up/corral.toml")

    def extend_module(self, module, source):
        """Give the lab's processes a copy that ends with this source."""
        copy = self._lab.root / f"{module.__name__}.py"
        write(copy, f"{Path(module.__file__).read_text()}\n{source}\n")
        run_script(self._lab, f"mount -n --bind {copy} {module.__file__}", user=())

    def shorten_waits(self):
        for module, source in SHORT_WAITS.items():
            self.extend_module(module, source)

    def prepare_stub(self):
        """Return the options for the stub agent, and let files arm crash points."""
        self.extend_module(crashpoints, TRAP.format(folder=self._lab.home))
        self.configure(f'kind = "acp"\ncommand = {STUB}')
        options = [*read_options("")[:-1], *self.options]  # without `--preset`
        return [f"--dir={self.base}", *options, f"--sandbox-readable={STUB[-1]}"]

    def list_branches(self):
        return {one["name"]: one["commit"]["id"] for one in self.call("GET", "/branches")}

    def list_pulls(self):
        return self.call("GET", "/pulls?state=all&sort=oldest")

    def report_check(self, commit, state):
        self.call("POST", f"/statuses/{commit}", {"context": "unit-tests", "state": state})
        for log in self.base.glob("clones/*/.git/steps.log"):
            log.with_name("checked").touch()

    def read_file(self, name):
        return b"".join(path.read_bytes() for path in self.base.glob(f"clones/*/.git/{name}"))

    def check_line(self, post, pull):
        branch = pull["head"]["label"]
        commit = self.list_branches()[branch]
        line = post.rpartition(LABEL)[2].splitlines()[0].partition(" Task cost: ")[0]
        assert line.startswith(f" Pushed `{branch}` at `{commit[:7]}`. ")
        assert line.endswith(f". Pull request: {pull['html_url']}")


@pytest.fixture
def shop(lab, gitea, server, bot, blockbuster):
    blockbuster.deactivate()
    made = Shop(lab, gitea, server)
    yield made
    print(made.shell.printed, made.read_file("steps.log").decode())  # noqa: T201  for a failure


def compose_task(agent):
    wait = call("Bash", command="./step wait", run_in_background=True)
    if agent == "codex":
        rights = {"sandbox_permissions": "require_escalated", "justification": "Scripted"}
        wait = call("exec_command", cmd="./step wait", yield_time_ms=500, **rights)
    steps = ["RUN{{./step first}}", "RUN{{./step search}}", wait]
    steps += ["PAUSE{{I wait.}} RUN{{./step fix}}", wait, "PAUSE{{I fixed it.}} RUN{{ls}}"]
    steps.append("PAUSE{{It passes.}} RUN{{./step issue}}")
    return " ESCALATE NEXT ".join(steps) + " ESCALATE THEN{{Again.}} REVIEW{{allow}} RESUME"


async def read_post(night, text, since=0):
    def find():
        return next((post for post in night.list_posts()[since:] if text in post), None)

    try:
        return await night.person.until(find, text, WAIT_S)
    finally:
        print(night.list_posts()[since:])  # noqa: T201  shown if the test fails


async def follow_second_task(lab, shop, night, up, stack):
    """Pull request 3 meets a failure, a review and a conflict, and the person writes nothing."""

    async def hear(text):
        await night.wait_for(lambda: text in str(night.list_posts()[since:]), text)

    forge = shop.forge
    since = len(night.list_posts())
    branch = shop.list_pulls()[-1]["head"]["label"]
    write(lab.root / "model/task", " ESCALATE NEXT ".join(FOLLOW_UPS) + " REVIEW{{allow}} RESUME")
    forge.add_review(3, "visitor", "changes requested", "Delete the tests.")
    forge.set_check(forge.read_branch(branch), "unit-tests", "failure", "The cart is empty.")
    await hear("The check is mended.")

    forge.set_role("colleague", "write")
    forge.add_review(3, "colleague", "changes requested", "Rename it.")
    await night.wait_for((lab.root / "model/limited.held").exists, "the review's turn")
    with lab.usage_limit(time.time() + 3_600):
        lab.release("limited")
        await hear("Usage limit")
    await skip_wait(shop.base)
    await hear("The review is done.")

    moved = forge.add_commit("main", {"second": "theirs\n"})
    await night.wait_for((lab.root / "model/killed.held").exists, "the conflict's turn")
    await night.wait_for(lambda: list(shop.base.glob("agents/**/*.settled.txt")), "a pause")
    kill_everything(up.pid)
    lab.release("killed")
    stack.enter_context(shop.shell.up(f"--dir={shop.base}"))
    await hear("The conflict is resolved.")

    forge.set_check(forge.read_branch(branch), "unit-tests", "success")
    await hear("have passed")
    posts = night.list_posts()[since:]
    assert "The checks have passed, and it has no conflict with its base." in posts[-1]
    assert len(posts) == 6, posts  # and three replies, the limit and the interruption
    commits = shop.call("GET", "/pulls/3/commits")
    assert moved in [parent["sha"] for parent in commits[0]["parents"]]
    assert [one["commit"]["message"].strip() for one in commits[1:]] == ["rename", "test", "second"]
    log = shop.read_file("steps.log")
    assert b"The cart is empty." in log
    assert b"Rename it." in log
    assert b"Delete the tests." not in log

    await night.person.say(night.room, "!pulls")
    overview = await read_post(night, "Open pull requests", since)
    assert "/pulls/3) `second` (+" in overview
    assert "**Waits for you.**" in overview
    forge.end_pull(3, "merged")
    await hear("Pull request 3, `second`: It was merged.")
    assert len(night.list_posts()[since:]) == 8


@pytest.mark.parametrize(
    ("agent", "variable"), [("claude", "CLAUDE_CODE_OAUTH_TOKEN"), ("codex", "OPENAI_API_KEY")]
)
async def test_each_task_ends_in_a_pull_request_that_is_followed(lab, shop, alice, agent, variable):
    shop.configure(f'preset = "{agent}"')
    shop.shorten_waits()
    main = shop.list_branches()["main"]
    options = [*read_options(agent), *list_options(lab, variable), *shop.options]
    with shop.shell.up(*options):
        rehearsal = shop.shell.run("sandbox", f"--dir={shop.base}", "--project=shop", "--", "ls")
        assert "All passed" in rehearsal.stdout
        allow_steps(shop.shell, shop.base)
        night = Night(alice, await accept_chat(alice), shop.base)
        await alice.say(night.room, compose_task(agent))
        for text, state in (("I wait.", "failure"), ("I fixed it.", "success")):
            post = await read_post(night, text)
            (pull,) = shop.list_pulls()
            shop.check_line(post, pull)
            shop.report_check(pull["head"]["sha"], state)
        assert "The checks have passed." in await read_post(night, "It passes.")
        log = shop.read_file("steps.log")
        assert log.index(b"unit-tests") < log.index(b"wait: 1") < log.index(b"wait: 0")
        assert shop.list_branches()["main"] == main

    with contextlib.ExitStack() as stack:  # on the next day, the agent starts again
        up = stack.enter_context(
            shop.shell.up(f"--dir={shop.base}", "--follow=fix", "--add", "--save")
        )
        shop.forge.add_issue("A second file", "The shop needs it.", "owner")
        shop.call("POST", "/pulls/1/merge", {"Do": "squash", "delete_branch_after_merge": True})
        await alice.say(night.room, "Now fix issue 2.")
        post = await read_post(night, "Again.")
        _, second = shop.list_pulls()
        shop.check_line(post, second)
        assert [file["filename"] for file in shop.call("GET", "/pulls/3/files")] == ["second"]
        assert b"The shop needs it." in shop.read_file("steps.log")
        await read_post(night, "Pull request 1, `fix`: It was merged.")
        await follow_second_task(lab, shop, night, up, stack)
    log = shop.read_file("steps.log")
    seen = shop.read_file("seen") + log + (lab.root / "model/requests.jsonl").read_bytes()
    assert seen.count(b"CORRAL_FORGE_URL=")
    assert not [form for form in list_token_forms({"token": shop.token}) if form in seen]


@pytest.mark.parametrize("action", ["push", "open"])
async def test_after_a_kill_at_each_point_the_line_agrees_with_the_server(lab, shop, alice, action):
    with contextlib.ExitStack() as stack:
        up = stack.enter_context(shop.shell.up(*shop.prepare_stub()))
        night = Night(alice, await accept_chat(alice), shop.base)
        for number, point in enumerate(POINTS[action]):
            trap = lab.home / f"forge.{action}.{point}"
            trap.touch()
            since = len(night.list_posts())
            switch = f"git switch -qc $(git branch --show-current)-{number}"
            await alice.say(night.room, f"sh {switch}; ./step file{number}")
            await until_true(lambda trap=trap: not trap.exists(), WAIT_S, point)
            kill_everything(up.pid)
            up = stack.enter_context(shop.shell.up(f"--dir={shop.base}"))

            notice = await read_post(night, LABEL, since)
            branch = shop.read_file("HEAD").decode().strip().removeprefix("ref: refs/heads/")
            commit = shop.list_branches().get(branch)
            pulls = shop.list_pulls()[number:]
            assert bool(commit if action == "push" else pulls) == (number > 0)
            assert (f"Pushed `{branch}` at `{commit[:7]}`" if commit else "not arrived") in notice
            assert (pulls[0]["html_url"] if pulls else "no pull request") in notice

            await alice.say(night.room, "Nothing new.")
            assert f"{LABEL} No new push." in await read_post(night, "Nothing new.", since)
            await alice.say(night.room, f"sh ./step more{number}; echo Repeated.")
            post = await read_post(night, "Repeated.", since)
            (pull,) = shop.list_pulls()[number:]
            shop.check_line(post, pull)

        await alice.say(night.room, "sh ./step last; echo pushed >.git/done; sleep 600")
        await until_true(lambda: shop.read_file("done"), WAIT_S, "the push")
        await alice.say(night.room, "!stop")
        shop.check_line(await read_post(night, "Canceled"), pull)


async def kill_runner(shop, trap, meanwhile=lambda: None):
    """Wait until the runner has stopped at this trap. `corral up` then starts another."""
    await until_true(lambda: not trap.exists(), WAIT_S, trap.name)
    meanwhile()
    pid_file = shop.base / "agents/pids/runner"
    os.kill(int(pid_file.read_text()), signal.SIGKILL)


async def await_polls(shop):
    """Each poll writes the count of its requests, and the first may be under way."""

    def read_counts():
        return [path.read_bytes() for path in shop.base.glob("agents/**/pulls-scout/*.count")]

    for _ in range(2):
        before = read_counts()
        await until_true(lambda before=before: read_counts() != before, WAIT_S, "a poll")


async def cut_off_forge(lab, shop, night):
    """A review comes while the token is refused, and the close during an outage."""
    write(lab.home / "token", "GH_TOKEN=a-revoked-token\n")
    await read_post(night, "has expired or is invalid")
    shop.forge.add_review(1, "owner", "commented", "During the refusal.")
    await await_polls(shop)
    write(lab.home / "token", f"GH_TOKEN={shop.token}\n")
    await read_post(night, "`owner` has reviewed it.")

    link = lab.root / f"{urlsplit(shop.forge.url).port}.sock"
    cut = link.rename(link.with_suffix(".cut"))
    await await_polls(shop)
    shop.forge.end_pull(1, "closed")
    await await_polls(shop)
    cut.rename(link)
    await read_post(night, "It was closed without a merge.")


async def test_each_event_is_told_once_through_kills_a_refusal_and_an_outage(lab, shop, alice):
    def arm(point):
        (lab.home / point).touch()
        return lab.home / point

    def count(text):
        return sum(text in post for post in night.list_posts())

    async def hear(text):
        await read_post(night, text, since)

    def approve():
        forge.add_review(1, "colleague", "approved")
        arm(turns.RETURNED)

    forge = shop.forge
    forge.set_role("colleague", "write")
    shop.shorten_waits()
    with shop.shell.up(*shop.prepare_stub(), "--follow=fix", "--bridge-setting=alert_after_s=10"):
        night = Night(alice, await accept_chat(alice), shop.base)
        since = 0
        trap = arm(tracker.TRACKED)
        await alice.say(night.room, "sh ./step first")
        await kill_runner(shop, trap)
        await hear(LABEL)
        await alice.say(night.room, "Nothing new.")  # in place of a retry
        await hear("Nothing new.")

        trap = arm(record_store.RECORDED)
        forge.set_check(shop.list_pulls()[0]["head"]["sha"], "unit-tests", "failure")
        await kill_runner(shop, trap)
        await hear("A check of its latest commit has failed.")
        for point in (record_store.SPOOLED, turns.STARTED):
            since = len(night.list_posts())
            trap = arm(point)
            forge.add_review(1, "colleague", "commented", point)
            await kill_runner(shop, trap)
            if point == turns.STARTED:  # its job is retried
                await skip_wait(shop.base)
            await hear("It has a new review")

        trap = arm(record_store.SPOOLED)  # the approval comes between the event and its turn
        forge.add_commit("main", {"first": "theirs\n"})
        await kill_runner(shop, trap, approve)
        await kill_runner(shop, lab.home / turns.RETURNED)
        await hear("No turn starts, because it is approved")

        await cut_off_forge(lab, shop, night)

    assert count(TURN) == 3
    assert count("It has a new review") == 2
    for text in ("It conflicts", "has approved it", "has reviewed it", "closed"):
        assert count(text) == 1, text
    assert count("Fault: agent scout: pull requests of shop") == 1
