"""The deployment for nights with a pull request: an isolated stub agent, and a mock of GitHub."""

import contextlib
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from corral.local.stack.bridge import ghost_of
from corral.local.stack.cowboy import RUNNER
from corral.local.stack.gateway import CLIENT
from corral.local.stack.topology import IMPORT_ROOT
from corral.runner.network.plan import ForgePlan, NetworkPlan
from corral.runner.sandbox.confinement import COMMON_FOLDER, COMMON_PARTS, HomesPlan, SandboxPlan
from corral.runner.supervision import processes
from tests.harness.agents.lab import write
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import AGENT
from tests.harness.forge.mocks import GIT_ENV, GitHubMock, Request
from tests.harness.night.stack import STUB, NightStack
from tests.lint.repository import ROOT

PROJECT = "shop"
VARIABLE = "SHOP_TOKEN"
BASE = "mirror/main"  # of no remote, which spares each new clone two costly fetches
WRITERS = ("reviewer", "lead")
# The launcher sets these in the runner. Each poll is a process, so they stay seconds apart.
CONSTANTS = (
    "follow.poller.QUIET_INTERVAL_S=3",
    "follow.poller.ACTIVE_INTERVAL_S=3",
    "follow.poller.SOON_S=3",
    "follow.event_rules.REVIEW_WAIT_MS=0",
    "follow.event_rules.SETTLE_MS=0",
    "follow.request_budget.PER_HOUR=10000000",
    "follow.request_budget.BURST_MAX=10000",
)


class PullStack(NightStack):
    """A chain whose nights share one repository. `readings` counts the requests for each path."""

    constants: Sequence[str] = CONSTANTS

    def __init__(self, jobs: int) -> None:
        super().__init__("stub", jobs, None)
        self.forge = GitHubMock(self.base / "forge")
        self.forge.intercept = self._count_request
        self.readings: Counter[str] = Counter()
        for login in WRITERS:
            self.forge.set_role(login, "write")

    def _count_request(self, request: Request) -> None:
        self.readings[request.path] += 1
        self.forge.requests.clear()

    def _configure_agent(self) -> dict[str, Any]:
        agent = super()._configure_agent()
        cowboy = f"env PYTHONPATH={IMPORT_ROOT} {sys.executable} -m corral.cowboy.main"
        agent["environment"] |= GIT_ENV | {"COWBOY": cowboy}
        agent["environment"]["SSL_CERT_FILE"] = os.devnull  # or each proxy and poll loads all CAs
        project = {"path": str(self.base / PROJECT), "token_env": VARIABLE, "follow": "fix"}
        project["base_branch"] = BASE
        return agent | {
            "projects": {PROJECT: project},
            "default_project": PROJECT,
            "checkouts_max": 10_000,
        }

    def _command(self, name: str) -> Callable[[int], Sequence[str]]:
        launch = super()._command(name)
        if name != RUNNER:
            return launch

        def command(start: int) -> Sequence[str]:
            words = list(launch(start))
            end = words.index("--")
            words[end:end] = [f"--set=corral.runner.{constant}" for constant in self.constants]
            sandbox = self._plan_sandbox().format_json()
            return [*words, f"--sandbox={sandbox}", f"--env-file={self.base / 'secrets'}"]

        return command

    def _plan_sandbox(self) -> SandboxPlan:
        forge = ForgePlan(
            variable=VARIABLE,
            kind=self.forge.kind,
            url=self.forge.url,
            repository=self.forge.repository,
            remotes=(self.forge.clone_url,),
        )
        model = f"localhost:{(self.model_folder / 'port').read_text()}"
        return SandboxPlan(
            home=self.base / "home",
            user_home=self.base / "user",
            readable=(IMPORT_ROOT, ROOT / "tests"),
            writable=(self.model_folder,),
            network=NetworkPlan(records=self.base / "home", hosts=(model,)),
            homes=HomesPlan(folder=self.base / "homes", client=CLIENT, agents=(ghost_of(AGENT),)),
            forges={PROJECT: forge},
        )

    async def _enter(self) -> None:
        self._closing.enter_context(self.forge)
        self._prepare_project()
        await super()._enter()

    def _prepare_project(self) -> None:
        for folder in ("home", "user", *(f"homes/{COMMON_FOLDER}/{one}" for one in COMMON_PARTS)):
            (self.base / folder).mkdir(parents=True)
        write(self.base / "secrets", f"{VARIABLE}={self.forge.token}")
        source = self.base / PROJECT
        for words in (
            ("clone", "-q", "--template=", self.forge.bare, source),
            ("-C", source, "remote", "set-url", "origin", self.forge.clone_url),
            ("-C", source, "update-ref", f"refs/remotes/{BASE}", "main"),
        ):
            subprocess.run(["git", *words], env=GIT_ENV, check=True)

    def read_lineage(self, folder: Path) -> list[int]:
        """A sandbox has its own process ids, so find the adapter by the clone of the last step."""
        clone = (folder / "clone").read_text().strip()
        adapters = []
        for pid in processes.read_table():
            with contextlib.suppress(OSError):
                is_adapter = list(processes.read_arguments(pid))[2:3] == [STUB]
                if is_adapter and os.readlink(f"/proc/{pid}/cwd") == clone:  # noqa: PTH115
                    adapters.append(pid)
        return adapters


def open_pull_stack(jobs: int) -> PullStack:
    ready_to_start()
    return PullStack(jobs)
