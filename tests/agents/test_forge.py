"""A task ends in a pull request on a real Gitea, and the chat's line agrees with that server.

An ordinary user runs Corral in the lab, with the options of the how-to for a night.
"""

import contextlib
import os
import secrets
import shlex
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from corral.core import crashpoints
from corral.core.wire.push_line import LABEL
from corral.local.servers.wait import until_true
from corral.runner.forge.routes import list_token_forms
from tests.agents.test_isolation import lab, list_options
from tests.agents.test_overnight import (
    WAIT_S,
    Night,
    allow_steps,
    kill_everything,
    read_options,
    relay_server,
)
from tests.agents.test_private_home import run_script, set_up_account
from tests.agents.test_sandbox import open_shell
from tests.agents.test_work import call
from tests.contract.conftest import reachable
from tests.contract.local.test_account import accept_chat, alice, bot, server
from tests.harness.agents.lab import write, write_script
from tests.harness.bridge.account_stack import BOT_PASSWORD
from tests.harness.forge.gitea import run_gitea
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


@pytest.fixture(scope="module")
def gitea(tmp_path_factory):
    with run_gitea(tmp_path_factory.mktemp("gitea")) as made:
        yield made


class Shop:
    """A repository on the server, and its owner's checkout, which has no login."""

    def __init__(self, lab, gitea, homeserver):
        self._lab = lab
        self._gitea = gitea
        self._name = gitea.create_repository(f"shop{secrets.token_hex(2)}")
        self.token = gitea.create_token()
        self.base = lab.home / "up"
        relay_server(lab, gitea.url, urlsplit(gitea.url).port)
        relay_server(lab, homeserver.url, 8008)
        write_script(lab.home / "step", STEP)
        write(lab.home / "password", BOT_PASSWORD)
        write(lab.home / "token", f"GH_TOKEN={self.token}\n")
        self.shell = open_shell(lab)
        set_up_account(lab)
        script = f"""git clone -q {gitea.locate_with_login(self._name)} ~/src/shop; cd ~/src/shop
            mv ~/step .; git add .; git commit -qm step; git push -q
            git remote set-url origin {gitea.url}/{self._name}.git"""
        run_script(lab, script)
        self.options = ["--project-token=shop=GH_TOKEN", "--env-file=~/token", "--add", "--save"]
        self.options += ["--homeserver=http://127.0.0.1:8008", "--password-file=~/password"]

    def configure(self, agent):
        """Write the agent and its project into corral.toml."""
        project = 'projects.shop = { path = "~/src/shop", forge = "gitea" }'
        settings = shlex.quote(f"[agents.scout]\n{agent}\n{project}")
        run_script(self._lab, f"mkdir -m 700 ~/up; echo {settings} >~/up/corral.toml")

    def call(self, method, path, body=None):
        return self._gitea.call(method, f"/repos/{self._name}{path}", body)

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
        line = post.rpartition(LABEL)[2].splitlines()[0]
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
    steps.append("PAUSE{{It passes.}} RUN{{./step second}}")
    return " ESCALATE NEXT ".join(steps) + " ESCALATE THEN{{Again.}} REVIEW{{allow}} RESUME"


async def read_post(night, text, since=0):
    def find():
        return next((post for post in night.list_posts()[since:] if text in post), None)

    try:
        return await night.person.until(find, text, WAIT_S)
    finally:
        print(night.list_posts()[since:])  # noqa: T201  shown if the test fails


@pytest.mark.parametrize(
    ("agent", "variable"), [("claude", "ANTHROPIC_API_KEY"), ("codex", "OPENAI_API_KEY")]
)
async def test_each_task_ends_in_a_pull_request(lab, shop, alice, agent, variable):
    shop.configure(f'preset = "{agent}"')
    main = shop.list_branches()["main"]
    with shop.shell.up(*read_options(agent), *list_options(lab, variable), *shop.options):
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

    with shop.shell.up(f"--dir={shop.base}"):  # on the next day, the agent starts again
        shop.call("POST", "/pulls/1/merge", {"Do": "squash", "delete_branch_after_merge": True})
        await alice.say(night.room, "Now do the second task.")
        post = await read_post(night, "Again.")
        _, second = shop.list_pulls()
        shop.check_line(post, second)
        assert [file["filename"] for file in shop.call("GET", "/pulls/2/files")] == ["second"]
    seen = shop.read_file("seen") + log + (lab.root / "model/requests.jsonl").read_bytes()
    assert seen.count(b"CORRAL_FORGE_URL=")
    assert not [form for form in list_token_forms({"token": shop.token}) if form in seen]


@pytest.mark.parametrize("action", ["push", "open"])
async def test_after_a_kill_at_each_point_the_line_agrees_with_the_server(lab, shop, alice, action):
    module = Path(crashpoints.__file__)
    write(lab.root / "trap.py", module.read_text() + TRAP.format(folder=lab.home))
    run_script(lab, f"mount -n --bind {lab.root}/trap.py {module}", user=())
    options = [*read_options("")[:-1], *shop.options]  # without `--preset`
    options.append(f"--sandbox-readable={STUB[-1]}")
    shop.configure(f'kind = "acp"\ncommand = {STUB}')
    with contextlib.ExitStack() as stack:
        up = stack.enter_context(shop.shell.up(f"--dir={shop.base}", *options))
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
