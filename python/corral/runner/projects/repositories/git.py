"""Run git like an agent: contained, and killed by the next runner if this one dies."""

import asyncio
import os
import re
import secrets
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from corral.runner.network.plan import Egress
from corral.runner.projects.repositories import config_hooks
from corral.runner.projects.repositories.git_settings import format_variables
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.plan import DEFAULT_ENVIRONMENT, TOKEN_VARIABLE, AcpPlan
from corral.runner.sandbox.confinement import OUTSIDE, Grant
from corral.runner.storage.directories import Channel
from corral.runner.supervision.agent_process import AgentProcess
from corral.runner.supervision.launcher import Launcher
from corral.runner.supervision.store import RecordPhase

NO_HOOKS = ("-c", "core.hooksPath=/dev/null", "-c", "core.fsmonitor=")
# Git has no terminal, but could still open a window. Its messages are parsed.
_UNATTENDED = {
    "GIT_TERMINAL_PROMPT": "0",
    "SSH_ASKPASS_REQUIRE": "never",
    "GCM_INTERACTIVE": "never",
    "LANGUAGE": "en",
}
_PATH_IN_VALUE = re.compile(r"""(?:\A|[\s=!'"]|\s-\w)(/[^\s'";]+)""")
_DOWNLOADS = frozenset({"clone", "fetch", "ls-remote"})
_REPOSITORY_VARIABLES = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY")


class CommandError(Exception):
    """A program failed. The message is its standard error, which is for the operator."""


class Git:
    """Runs git, and the few other programs that clones need.

    Only `run_in` and a `grant` use the agent's sandbox, from which a source cannot be written.
    Where conversations have their own homes, that shows none of them without a `channel`.
    """

    def __init__(self, plan: AcpPlan, launcher: Launcher, channel: Channel | None = None) -> None:
        self.leaders: set[int] = set()  # pids that only this object may reap
        self.is_sandboxed = launcher.sandbox is not None
        self.clones_directory = plan.clones_directory
        self.homes = launcher.homes
        self._grants: dict[AgentProcess, Grant] = {}  # of the running programs
        self._source_plan = plan
        self._plan: AcpPlan
        self._launcher: Launcher
        self._plan, self._launcher = launcher.enter_home(plan, channel)

    def enter_home(self, channel: Channel) -> Git:
        """Return a git that has the conversation's own settings."""
        git = Git(self._source_plan, self._launcher, channel)
        git.leaders = self.leaders
        return git

    @property
    def environment(self) -> Mapping[str, str]:
        """The variables outside the sandbox, with which git finds the user's own settings."""
        sandbox = self._launcher.sandbox
        variables = self._plan.environment
        if sandbox is None:
            return variables
        outside = sandbox.adapt_for_outside(variables)
        ssh_paths = _PATH_IN_VALUE.findall(outside.get("GIT_SSH_COMMAND", ""))
        if any(self.is_changeable(path) for path in ssh_paths):
            del outside["GIT_SSH_COMMAND"]
        return outside

    @property
    def agent_environment(self) -> Mapping[str, str]:
        return self._plan.environment

    def is_changeable(self, path: str) -> bool:
        """Whether the agent has a sandbox, and can write or redirect this path from there."""
        sandbox = self._launcher.sandbox
        # `adapt_for_outside` drops each variable that names such a path.
        return sandbox is not None and "file" not in sandbox.adapt_for_outside({"file": path})

    def list_writers(self, folder: Path) -> list[AgentProcess]:
        """Return the running programs whose sandbox was given this folder to write."""
        return [process for process, grant in self._grants.items() if folder in grant.writable]

    def list_hidden(self, folder: Path) -> list[Path]:
        sandbox = self._launcher.sandbox
        return sandbox.list_hidden(folder) if sandbox else []

    async def run_in(
        self,
        checkout: Path,
        *arguments: str,
        readable: Sequence[Path] = (),
        connects: bool = False,
        forge: ForgeRoute | None = None,
    ) -> str:
        """Run git in a clone that an agent has had, and whose configuration it may have written.

        `--git-dir` keeps git from using a repository further up, if this one is damaged.
        """
        command = ("git", "-C", str(checkout), "--git-dir=.git", *NO_HOOKS, *arguments)
        egress = Egress(uses_keys=False, forge=forge) if connects else None
        grant = Grant([checkout], readable, egress)
        return await self.run(*command, grant=grant)

    async def run(
        self, *command: str, variables: Mapping[str, str] | None = None, grant: Grant = OUTSIDE
    ) -> str:
        """Return the program's output. Raises `CommandError` and `OSError`."""
        return os.fsdecode(await self.read_output(command, variables or {}, grant)).strip()

    async def read_output(
        self,
        command: Sequence[str],
        variables: Mapping[str, str],
        grant: Grant,
        stdin: bytes = b"",
        max_bytes: int = sys.maxsize,
        known_keys: config_hooks.KnownKeys | None = None,
    ) -> bytes:
        """Return the program's exact output. Raises `CommandError` and `OSError`."""
        token = secrets.token_hex(16)
        inherited = self.environment if grant is OUTSIDE else self.agent_environment
        variables = {**inherited, **variables}
        if listing := config_hooks.build_listing(command):
            offline = grant if grant is OUTSIDE else replace(grant, egress=None)
            read = partial(self.read_output, listing, variables, offline, max_bytes=max_bytes)
            keys = await (known_keys.recall(read) if known_keys else read())
            variables |= format_variables(config_hooks.disable(os.fsdecode(keys)), variables)
        environment = self._build_environment(variables, token)
        record = self._launcher.record(f"git-{token}", 1, token).at(RecordPhase.WENT)
        launched = self._launcher.launch(record, command, environment, Path("/"), grant)
        process = AgentProcess(launched, self._launcher.store, lambda: None)
        self.leaders.add(process.pid)
        self._grants[process] = grant
        try:
            writer, reader = await process.start()
            writer.write(stdin)
            writer.write_eof()
            output = bytearray()
            while chunk := await reader.read(max_bytes):
                output += chunk
                if len(output) > max_bytes:
                    raise CommandError(f"{command[0]}: more than {max_bytes} bytes of output")
            await process.exited.wait()
        except asyncio.CancelledError:
            if _may_wait_for_server(command):  # any other gets a moment to finish its writes
                process.kill()
            raise
        finally:
            del self._grants[process]
            closing = asyncio.create_task(process.close())
            closing.add_done_callback(lambda _: self.leaders.discard(process.pid))
            end = await asyncio.shield(closing)
        if end.exit_status != 0:
            cause = end.start_error or process.stderr_tail.decode(errors="replace")
            raise CommandError(f"{command[0]}: {cause}")
        return bytes(output)

    def _build_environment(self, variables: Mapping[str, str], token: str) -> dict[bytes, bytes]:
        environment = {**DEFAULT_ENVIRONMENT, TOKEN_VARIABLE: token.encode()}
        merged = {"GIT_ASKPASS": "", **variables, **_UNATTENDED}
        for name, value in merged.items():
            if name not in _REPOSITORY_VARIABLES:
                environment[os.fsencode(name)] = os.fsencode(value)
        return environment


def _may_wait_for_server(command: Sequence[str]) -> bool:
    """Whether it is a download by git, or one of Corral's programs that read a forge."""
    if command[0] == "git":
        return not _DOWNLOADS.isdisjoint(command)
    return command[0] == sys.executable
