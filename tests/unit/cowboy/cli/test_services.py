"""Starting the services from the command line: startup, imports and shell completion."""

import os
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest
from click.shell_completion import BashComplete

from corral.cowboy.main import cli
from corral.cowboy.settings import CowboySettings
from tests.unit.cowboy.cli.conftest import Host, Run
from tests.unit.cowboy.config import samples
from tests.unit.loaded import modules_after

REPOSITORY = Path(__file__).parents[4]
# Each agent has a daemon and a runner, so their imports cost memory for each agent.
UNUSED_BY_SERVICES = {
    "acp",
    "aiohttp",
    "cronsim",
    "html",
    "markdown_it",
    "mcp",
    "prometheus_client",
    "rich",
}
LOADED_ON_DEMAND = {
    "corral.cowboy.cli.doctor",
    "corral.runner.projects.clones.cloning",
    "corral.runner.projects.merges.watch",
    "corral.runner.runs.transcriber",
    "corral.runner.runs.wake",
    "difflib",
    "tomllib",
}
RUNNER_UNTIL_READY = """
import dataclasses, signal
from corral.cowboy.main import cli
from corral.runner import main as service
serve = service.main
service.main = lambda options: serve(dataclasses.replace(options, use_cgroups=False))
service.Notifier.ready = lambda *_: signal.raise_signal(signal.SIGTERM)
try:
    cli.main(["runner", "scout"])
except SystemExit as ended:
    assert ended.code == 0, ended.code
"""


class TestServices:
    def test_run_starts_the_daemon(
        self, run: Run, host: Host, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        started = []

        async def run_daemon(settings: CowboySettings, agent: str) -> None:
            started.append((settings.config_dir, agent))

        module = ModuleType("corral.cowboy.daemon.service")
        module.run_daemon = run_daemon  # type: ignore[attr-defined]
        monkeypatch.setitem(sys.modules, "corral.cowboy.daemon.service", module)
        assert run("run", "scout", "--log-level", "debug").exit_code == 0
        assert started == [(host.config, "scout")]

    @pytest.mark.parametrize("code", [0, 70])
    def test_runner_starts_the_runner_with_the_agents_plans(
        self, code: int, run: Run, host: Host, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        from corral.runner import main as service

        started: list[service.RunnerOptions] = []

        def main(options: service.RunnerOptions) -> int:
            started.append(options)
            return code

        monkeypatch.setattr(service, "main", main)
        host.add("scout")
        assert run("runner", "scout").exit_code == code
        assert (started[0].agent, list(started[0].plans)) == ("scout", ["a2a"])
        assert started[0].socket == host.runtime / "scout" / "runner.sock"
        assert started[0].runs == host.runtime / "scout" / "runs"

    @pytest.mark.parametrize(("setting", "inherits"), [(None, False), ("true", True)])
    def test_runs_inherit_only_when_told(
        self,
        setting: str | None,
        inherits: bool,
        run: Run,
        host: Host,
        monkeypatch: pytest.MonkeyPatch,
    ) -> None:
        from corral.runner import main as service
        from corral.runner.protocol.plan import ExecPlan

        started: list[service.RunnerOptions] = []
        monkeypatch.setattr(service, "main", started.append)
        monkeypatch.setenv("API_KEY", "k")
        if setting is not None:
            monkeypatch.setenv("COWBOY_RUNS_INHERIT", setting)
        host.add("scout", a2a=samples.source(runner={"kind": "exec", "command": ["x"]}))
        run("runner", "scout")
        plan = started[0].plans["a2a"]
        assert isinstance(plan, ExecPlan)
        assert plan.environment.get("API_KEY") == ("k" if inherits else None)
        assert not [name for name in plan.environment if name.startswith("COWBOY_")]

    def test_a_bad_file_stops_the_runner_with_the_path_of_the_key(
        self, run: Run, host: Host
    ) -> None:
        host.add("scout", a2a=samples.source(read_count=0))
        result = run("runner", "scout")
        assert result.exit_code == 78
        assert result.err.startswith("cowboy: sources.a2a.read_count: ")


@pytest.mark.suite("ci")
class TestImports:
    def test_the_program_alone_loads_nothing_slow(self) -> None:
        loaded = modules_after("import corral.cowboy.main")
        assert not loaded & {"pydantic", "redis", "structlog", "rich", "sqlite3", "asyncio"}

    @pytest.mark.suite("ci")
    @pytest.mark.parametrize("kind", ["acp", pytest.param("exec", marks=pytest.mark.suite("ci"))])
    def test_a_ready_runner_has_loaded_only_what_it_needs(self, host, kind):
        runner = {"kind": kind, "command": ["cat"]}
        if kind == "acp":
            runner["projects"] = {"shop": {"path": str(host.config)}}
            runner["mcp_servers"] = {"notes": {"command": "cat"}}
        host.add("scout", a2a=samples.source(runner=runner))
        loaded = modules_after(RUNNER_UNTIL_READY, {"COWBOY_CHANNELS_DIR": str(host.runtime / "c")})
        assert ("corral.runner.acp.conversation" in loaded) == (kind == "acp")
        assert not loaded & {*UNUSED_BY_SERVICES, "pydantic", "redis", "hiredis", "sqlite3"}
        assert not loaded & LOADED_ON_DEMAND

    @pytest.mark.suite("ci")
    def test_the_daemon_loads_neither_the_runner_nor_unused_libraries(self):
        loaded = modules_after("import corral.cowboy.main, corral.cowboy.daemon.service")
        assert not loaded & {*UNUSED_BY_SERVICES, "corral.runner.starter"}


@pytest.mark.suite("ci")
class TestCompletion:
    def complete(self, *words: str) -> list[str]:
        """What the shell offers for the last of `words`."""
        shell = BashComplete(cli, {}, "cowboy", "_COWBOY_COMPLETE")
        return [item.value for item in shell.get_completions(list(words[:-1]), words[-1])]

    def test_agents_and_sources_are_completed(self, host: Host) -> None:
        host.add("scout", a2a=samples.source(), chat=samples.source(name="chat"))
        host.add("other")
        assert self.complete("run", "") == ["other", "scout"]
        assert self.complete("status", "s") == ["scout"]
        assert self.complete("send", "scout", "c") == ["chat"]
        assert self.complete("send", "none", "") == []
        assert self.complete("turns", "l") == ["list"]

    def test_nothing_is_offered_where_nothing_can_be_read(
        self, host: Host, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setenv("COWBOY_CONFIG_DIR", str(host.config / "none"))
        assert self.complete("run", "") == []

    def test_the_shell_gets_its_script(self) -> None:
        done = subprocess.run(
            [sys.executable, "-m", "corral.cowboy.main"],
            capture_output=True,
            text=True,
            env={
                **os.environ,
                "PYTHONPATH": str(REPOSITORY / "python"),
                "_COWBOY_COMPLETE": "zsh_source",
            },
            check=False,
        )
        assert done.returncode == 0, done.stderr
        assert "_COWBOY_COMPLETE=zsh_complete cowboy" in done.stdout
