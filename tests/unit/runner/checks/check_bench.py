"""An isolated agent's `CheckRunner`, with real git and bubblewrap, and commits to run it on."""

import os
from dataclasses import replace

from corral.cowboy.config import Project
from corral.runner.checks.repository import CheckRepository
from corral.runner.checks.runs import CheckRunner
from corral.runner.homes.registry import Homes
from corral.runner.network.plan import NetworkPlan
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.plan import AcpPlan, OutputRules
from corral.runner.sandbox.confinement import COMMON_PARTS, HomesPlan, Sandbox, SandboxPlan
from corral.runner.supervision.launcher import Launcher
from corral.runner.supervision.store import RecordStore
from tests.unit.runner.checks.forge_repository import run_git


class CheckBench:
    """The project `shop` is in `original`, and the deployment in `state`."""

    def __init__(self, folder):
        self.user_home = folder / "me"
        self.original = self.user_home / "shop"
        self.state = folder / "state"
        self.clone = self.state / "clones/ci-shop"
        self.homes = HomesPlan(folder=self.state / "coder.people")
        self.variables = {"PATH": f"/usr/bin:/bin:{os.environ['PATH']}"}
        self.sandbox = SandboxPlan(
            home=self.state / "coder",
            user_home=self.user_home,
            hidden=(self.state,),
            network=NetworkPlan(records=self.state / "coder"),
            homes=self.homes,
        )
        shared = [self.homes.common / part for part in COMMON_PARTS]
        for path in (self.original, self.sandbox.home, *shared):
            path.mkdir(parents=True)
        run_git(self.original, "init", "-q", "-b", "main")
        self.head = self.commit({".gitignore": ".env\n"})

    def commit(self, files):
        for name, text in files.items():
            (self.original / name).write_text(text)
        run_git(self.original, "add", *files)
        run_git(self.original, "commit", "-qm", "Change")
        return run_git(self.original, "rev-parse", "HEAD")

    def widen(self, **settings):
        self.sandbox = replace(self.sandbox, **settings)

    def build_plan(self, check, **settings):
        project = Project(path=str(self.original), check=check).model_dump() | settings
        return AcpPlan(
            command=("cat",),
            environment=self.variables | Sandbox(self.sandbox).variables,
            turn_timeout_s=3600,
            output=OutputRules(envelope=False, reply_max_bytes=1024),
            permissions="ask",
            approval_timeout_s=600,
            processes_max=1,
            idle_timeout_s=600,
            mode=None,
            working_directory=None,
            progress=False,
            projects={"shop": project},
        )

    def start_runner(self, check, **settings):
        plan = self.build_plan(check, **settings)
        sandbox = Sandbox(self.sandbox)
        store = RecordStore(self.state / "runs")
        store.open()
        launcher = Launcher(store, "boot", None, sandbox=sandbox)
        launcher.homes = Homes("coder", self.homes, launcher, sandbox)
        return CheckRunner(plan, launcher, Git(plan, launcher), self.clone, ())

    async def run(self, runner, commit=None, home="owner"):
        repository = CheckRepository(runner.git, runner.plan, "shop", self.original / ".git")
        return await runner.run("shop", home, repository, commit or self.head)

    async def check(self, command, commit=None, home="owner", **settings):
        return await self.run(self.start_runner(command, **settings), commit, home)
