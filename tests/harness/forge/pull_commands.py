"""`cowboy pr` in a real clone, with the proxy's handler in a thread and a simulated clock."""

import asyncio
import contextlib
import subprocess
import threading
from functools import partial

from aiohttp import web
from click.testing import CliRunner

from corral.cowboy.cli import check_wait
from corral.cowboy.main import cli
from corral.runner.forge.commands import command_handlers
from corral.runner.forge.records import home_branches
from corral.runner.forge.records.journal import Entry, Step, read_entries
from corral.runner.forge.routes import URL_VARIABLE
from tests.harness.forge.mocks import GIT_ENV

BRANCH = "corral/1a2b3c4d"
SECRET = "the-model-key"


class Clock:
    """The command's time. `events` maps a time to what then happens on the forge."""

    def __init__(self):
        self.now = 0
        self.events = {}

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds
        for due in sorted(self.events):
            if due <= self.now:
                self.events.pop(due)()


class Agent:
    """A conversation's clone. Its pushes do not pass the proxy, so it records them for its home."""

    def __init__(self, forge, remote, folder):
        self.forge = forge
        self.clock = Clock()
        self.route = {
            "kind": forge.kind,
            "url": forge.url,
            "repository": forge.repository,
            "token": forge.token,
            "variable": "SHOP_TOKEN",
            "branch": BRANCH,
            "base": "",
            "journal": str(folder / "journal"),
            "home": str(folder / "home"),
            "chat_mark": str(folder / "serves-chat"),
            "sightings": str(folder / "sightings"),
            "uploads": str(folder / "conversation.uploads"),
            "secrets": [SECRET],
        }
        self.clone = folder / "clone"
        self.clone.mkdir()
        self.git("clone", "-q", "--template=", str(remote), ".")
        self.git("switch", "-qc", BRANCH)

    def git(self, *arguments):
        command = ["git", *arguments]
        return subprocess.check_output(command, cwd=self.clone, env=GIT_ENV, text=True).strip()

    def commit(self):
        with (self.clone / "cart.py").open("a") as file:
            file.write("pass\n")
        self.git("add", ".")
        self.git("commit", "-qm", "Work")
        return self.git("rev-parse", "HEAD")

    def push(self):
        commit = self.commit()
        self.git("push", "-q", "origin", "HEAD")
        entry = Entry(Step.PUSHING, self.git("branch", "--show-current"), commit)
        home_branches.share_entries(self.route["home"], [entry])
        return commit

    def run(self, *arguments, status=0, group="pr", typed=None):
        self.clock.now = 0
        result = CliRunner().invoke(cli, [group, *arguments], input=typed)
        assert result.exit_code == status, result.output
        assert self.route["token"] not in result.output
        return result.output

    def open(self, *arguments, status=0):
        return self.run("open", "--title", "Fix", *arguments, status=status)

    def list_steps(self):
        return [entry.step for entry in read_entries(self.route["journal"])[0]]


@contextlib.contextmanager
def start_agent(forge, remote, folder, monkeypatch):
    agent = Agent(forge, remote, folder)

    async def listen():
        handler = partial(command_handlers.serve_pull_request, agent.route)
        runner = web.ServerRunner(web.Server(handler, handler_cancellation=True, access_log=None))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        return runner

    with contextlib.closing(asyncio.new_event_loop()) as loop:
        runner = loop.run_until_complete(listen())
        monkeypatch.setenv(URL_VARIABLE, f"http://127.0.0.1:{runner.addresses[0][1]}")
        monkeypatch.setenv("HOME", str(folder))
        monkeypatch.chdir(agent.clone)
        monkeypatch.setattr(check_wait, "time", agent.clock)
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield agent
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.run_until_complete(runner.cleanup())
