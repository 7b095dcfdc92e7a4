"""A local deployment of Redis and one agent's daemon and runner, under a supervisor."""

import asyncio
import json
import os
import secrets
import shlex
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Self

import redis
import redis.asyncio

from corral.core.errors import UnavailableError
from corral.core.files import describe_loss
from corral.core.redis.append_only import check_files, strip_trailing_zeros
from corral.local.notes import print_note
from corral.local.servers.redis import RedisServer, write_private
from corral.local.servers.redis_client import client, command, decode_map
from corral.local.servers.redis_data import APPEND_ONLY, choose_server
from corral.local.servers.supervisor import Service, Supervisor, left_behind
from corral.local.stack.own_agent import OwnAgent
from corral.local.stack.topology import (
    AGENT_PROGRAM,
    BUILT_IN,
    CHAT_SOURCE,
    IMPORT_ROOT,
    OWN_SOURCES,
    Rendered,
    SourcesEdit,
    Topology,
    base_environment,
    private_base,
    render,
)
from corral.runner.protocol.late import POST_KEY_FILE
from corral.runner.protocol.names import CLONES_FOLDER, REPLY_FOLDER

REDIS = "redis"
DAEMON = "daemon"
RUNNER = "runner"
READY_TIMEOUT_S = 30.0
CONTROL_TIMEOUT_S = 5.0
CONTROL_ANSWER_MAX_BYTES = 4 * 1024 * 1024

Launch = Callable[[str, int], Sequence[str]]  # process name, number of the start -> command line


@dataclass
class Options:
    """Options of a deployment.

    `edit` changes the agent's `sources.json` before it is written. `others` has such a function for
    further agents, which also gets the directory; `cowboy` runs them.
    """

    agent: str = "scout"
    server: str | None = None  # redis, valkey, or the first that is found
    protocol: int = 3
    rendered: Rendered | None = None
    edit: SourcesEdit | None = None
    others: Mapping[str, Callable[[Path, dict[str, Any]], None]] = field(default_factory=dict)
    settings: Mapping[str, str] = field(default_factory=dict)  # server settings, for tests
    launch: Callable[[Path], Launch] | None = None  # from the deployment's directory
    base: Path | None = None
    through: str | None = None  # a socket in `base` through which the daemon reaches Redis
    sweep: bool = True  # on exit, kill processes with `base` in their environment
    own: OwnAgent | None = None  # replaces the built-in program
    agents: Mapping[str, OwnAgent] = field(default_factory=dict)  # all that run, instead of `own`
    top: Path | None = None  # the deployment's directory, if `base` is a folder in it


def _list_sources(options: Options) -> Rendered:
    """Return each agent's sources. The user's `scout` keeps those of the built-in one."""
    own = {name: BUILT_IN[name] if name == "scout" else OWN_SOURCES for name in options.agents}
    if own and not options.others:
        return own
    return {**BUILT_IN, **own}


def plain_launch(agent: str) -> Launch:
    """Return the ordinary command lines of the daemon and runner."""
    verbs = {DAEMON: "run", RUNNER: "runner"}
    return lambda name, _: [sys.executable, "-P", "-m", "corral.cowboy.main", verbs[name], agent]


class AgentStack:
    """Creates a private directory, and starts, supervises and stops the processes in it.

    Use it as an async context manager. Entering starts only Redis. Leaving stops all processes, and
    removes the directory unless `keep` is set.
    """

    def __init__(self, options: Options, in_flight: Callable[[], int] = lambda: 0) -> None:
        self.options = options
        self.agent = options.agent
        self.base = options.base or private_base()
        self.keep = False
        self.effects_file = self.base / "effects.jsonl"
        self.own_agents = dict(options.agents or {})
        if options.own and not self.own_agents:
            self.own_agents[self.agent] = options.own
        self.agents = list(self.own_agents) or [self.agent]
        rendered = options.rendered or render(_list_sources(options))
        edits: dict[str, SourcesEdit] = {
            name: partial(edit, self.base) for name, edit in options.others.items()
        }
        edits |= dict.fromkeys(self.agents, self._edit)
        self.topology = Topology.materialise(rendered, self.base, edits=edits)
        self.server_kind, binary = choose_server(self.base / "redis", options.server)
        self.server = RedisServer(
            self.base / "redis",
            binary,
            acl=self.topology.acl(),
            settings={**self.topology.redis_settings, **options.settings},
            socket=self.topology.redis_socket,
        )
        self.supervisor = Supervisor(self.base, in_flight=in_flight)
        if options.launch is None:
            self._add_services(plain_launch(self.agent))
        else:
            self._add_services(options.launch(self.base))
        self._admin: redis.asyncio.Redis | None = None

    def _edit(self, sources: dict[str, Any]) -> None:
        """Put the demo's program or the user's agent into a sources.json, then apply `edit`."""
        program = self.base / "bin" / AGENT_PROGRAM
        program.parent.mkdir(exist_ok=True, mode=0o700)
        code = Path(__file__).parents[1] / "agents" / "scripted.py"
        write_private(program, f'#!/bin/sh\nexec "{sys.executable}" -S -E -I "{code}" "$@"\n')
        program.chmod(0o700)
        for source in sources["sources"].values():
            runner = source["runner"]
            if runner["kind"] == "exec" and Path(runner["command"][0]).name == AGENT_PROGRAM:
                runner["command"] = [str(program), *runner["command"][1:]]
                runner.setdefault("environment", {})["DEMO_EFFECTS"] = str(self.effects_file)
        if own := self.own_agents.get(sources["agent"]):
            own.configure(sources)
        if self.options.edit is not None:
            self.options.edit(sources)

    def _add_services(self, launch: Launch) -> None:
        server = Service(
            REDIS, lambda _: self.server.argv(), base_environment(), self.base, self._redis_ready
        )
        self.supervisor.add(server)
        for agent in self.agents:
            command = launch if agent == self.agent else plain_launch(agent)
            runner, daemon = self.cowboy(agent, command, self._prefix(agent))
            if own := self.own_agents.get(agent):
                self._run_as_user(runner, agent, own)
            self.supervisor.add(runner)
            self.supervisor.add(daemon)

    def _prefix(self, agent: str) -> str:
        return "" if agent == self.agent else f"{agent}-"

    def name_processes(self, *kinds: str) -> list[str]:
        """Return the processes of these kinds. Each agent has its own runner and daemon."""
        own = [kind for kind in kinds if kind in (RUNNER, DAEMON)]
        shared = [kind for kind in kinds if kind not in own]
        return [self._prefix(agent) + kind for kind in own for agent in self.agents] + shared

    def _run_as_user(self, runner: Service, agent: str, own: OwnAgent) -> None:
        """Give the runner the user's environment and directory, which its runs inherit.

        The runner starts isolated (-I), so that the agent's Python settings and ours stay apart.
        """
        code = (
            f"import sys; sys.path.insert(0, {str(IMPORT_ROOT)!r}); "
            "from corral.cowboy.main import cli; cli(prog_name='cowboy')"
        )
        cowboy = [sys.executable, "-I", "-c", code]
        program = self.base / "agent-bin" / "cowboy"  # for `cowboy post`
        program.parent.mkdir(mode=0o700, exist_ok=True)
        write_private(program, f'#!/bin/sh\nexec {shlex.join(cowboy)} "$@"\n')
        program.chmod(0o700)
        ours = {
            key: value for key, value in runner.environment.items() if key.startswith("COWBOY_")
        }
        options = [*own.list_runner_options(), f"--append-path={program.parent.absolute()}"]
        options.append(f"--handoff={CHAT_SOURCE}")
        top = self.options.top or self.base
        options.append(f"--clones-dir={top.absolute() / CLONES_FOLDER}")
        post_key = self.topology.runtime_dir.absolute() / agent / POST_KEY_FILE
        if not own.homes:
            post_key.unlink(missing_ok=True)
        elif describe_loss(post_key):
            write_private(post_key, secrets.token_hex(32))
        if own.sandbox:
            replies = self.topology.runtime_dir.absolute() / agent / REPLY_FOLDER
            replies.mkdir(mode=0o700, exist_ok=True)
            plan = own.plan_sandbox(program.parent.absolute(), replies)
            if plan.homes:
                plan = replace(plan, homes=replace(plan.homes, post_key=post_key))
            options.append(f"--sandbox={plan.format_json()}")
        runner.command = lambda _: [*cowboy, "runner", agent, *options]
        runner.environment = own.select_variables() | ours | {"COWBOY_RUNS_INHERIT": "true"}

    def cowboy(self, agent: str, launch: Launch, prefix: str = "") -> list[Service]:
        """Return an agent's runner and daemon as services, with `prefix` before their names."""
        environment = {
            RUNNER: self.topology.environment(agent, redis=False),
            DAEMON: self.topology.environment(agent, redis=True, protocol=self.options.protocol),
        }
        if self.options.through is not None:
            environment[DAEMON]["COWBOY_REDIS_URL"] = f"unix://{self.base / self.options.through}"
        ready = {RUNNER: self._runner_ready, DAEMON: self.is_daemon_ready}
        return [
            Service(
                prefix + name,
                partial(launch, name),
                environment[name],
                self.base,
                ready=partial(ready[name], agent),
            )
            for name in (RUNNER, DAEMON)
        ]

    # ------------------------------------------------------------ lifecycle

    async def __aenter__(self) -> Self:
        check_files(self.server.directory / APPEND_ONLY)
        self.server.write()
        if repair := strip_trailing_zeros(self.server.directory / APPEND_ONLY):
            print_note(repair)
        await self.supervisor.start(REDIS)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._drop_admin()
        await self.supervisor.abandon()
        if self.options.sweep:
            for pid in left_behind(str(self.base)):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        if not self.keep:
            self.topology.remove()

    async def start(self, *names: str, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Starts processes, by default runner and daemon, and waits until they are ready."""
        chosen = names or self.name_processes(RUNNER, DAEMON)
        await self.supervisor.start(*chosen, timeout_s=timeout_s)

    async def stop(self) -> None:
        """Stop the daemon and runner gracefully. Redis keeps running, for later queries."""
        await self.supervisor.stop(*self.name_processes(DAEMON, RUNNER))

    def down(self) -> bool:
        """Whether neither daemon nor runner is running."""
        services = self.supervisor.services
        return not services[DAEMON].running and not services[RUNNER].running

    # ------------------------------------------------------------ readiness

    async def _redis_ready(self) -> bool:
        with suppress(redis.RedisError, OSError):
            admin = await self.admin()
            return bool(await admin.ping())
        await self._drop_admin()
        return False

    async def _runner_ready(self, agent: str) -> bool:
        socket = self.topology.rendered["agents"][agent]["sockets"]["runner"]
        with suppress(OSError):
            _, writer = await asyncio.open_unix_connection(self.base / socket)
            writer.close()
            return True
        return False

    async def is_daemon_ready(self, agent: str) -> bool:
        with suppress(OSError, ValueError, UnavailableError):
            status = await self.control({"op": "status"}, agent)
            return bool(status.get("ok"))
        return False

    # ------------------------------------------------------------ queries

    async def admin(self) -> redis.asyncio.Redis:
        """A client with the test-only admin identity. It is recreated after an error."""
        if self._admin is None:
            login = self.server.admin
            self._admin = client(self.topology.redis_socket, login.username, login.password)
        return self._admin

    async def _drop_admin(self) -> None:
        if self._admin is not None:
            with suppress(redis.RedisError, OSError):
                await self._admin.aclose()
        self._admin = None

    async def ask(self, *words: str | bytes) -> Any:
        """Run a command as the admin, retrying once on a dead connection.

        Raises redis errors and OSError.
        """
        try:
            return await command(await self.admin(), *words)
        except redis.ConnectionError, OSError:  # the server may have restarted
            await self._drop_admin()
        try:
            return await command(await self.admin(), *words)
        except redis.ConnectionError, redis.TimeoutError, OSError:
            await self._drop_admin()
            raise

    async def control(
        self, request: Mapping[str, object], agent: str | None = None
    ) -> dict[str, Any]:
        """Send one request to a daemon's control socket. Raises OSError if it does not respond."""
        socket = self.topology.control_socket(agent or self.agent)
        async with asyncio.timeout(CONTROL_TIMEOUT_S):
            reader, writer = await asyncio.open_unix_connection(
                socket, limit=CONTROL_ANSWER_MAX_BYTES
            )
            try:
                writer.write(json.dumps(request).encode() + b"\n")
                await writer.drain()
                line = await reader.readline()
            finally:
                writer.close()
        if not line:
            raise UnavailableError("the daemon closed its control socket without a response")
        answer: dict[str, Any] = json.loads(line)
        return answer

    @property
    def sources(self) -> dict[str, dict[str, Any]]:
        """The agent's sources as written."""
        sources: dict[str, dict[str, Any]] = self.topology.sources[self.agent]["sources"]
        return sources

    def processes_left(self) -> list[str]:
        """List the processes that outlived the daemon and runner."""
        services = self.supervisor.services.values()
        ours = {service.process.pid for service in services if service.process is not None}
        commands = left_behind(str(self.base))
        return [f"{pid} {command}" for pid, command in commands.items() if pid not in ours]

    async def no_open_turns(self, agent: str) -> bool:
        """Whether the daemon reports no open turns but held ones. False if it is down."""
        try:
            answer = await self.control({"op": "status"}, agent)
        except OSError, ValueError, TimeoutError, UnavailableError:
            return False
        return all(
            source["open"] <= source["turns"].get("held", 0) for source in answer.get("sources", ())
        )

    async def state_of(self, source: str, agent: str | None = None) -> tuple[int, int, int]:
        """A source's pending entries, unread entries and deduplication keys in Redis."""
        keys = f"{agent or self.agent}:{source}"
        inbox = f"{keys}:inbox"
        try:
            group = (await self.ask("XINFO", "GROUPS", inbox))[0]
        except redis.ResponseError, IndexError:
            group = None
        if group is not None:
            facts = decode_map(group)
            pending = int(facts["pending"])
            after = b"(" + facts["last-delivered-id"]
            lag = len(await self.ask("XRANGE", inbox, after, "+", "COUNT", "100"))
        else:
            pending = 0
            lag = int(await self.ask("XLEN", inbox))
        return pending, lag, int(await self.ask("HLEN", f"{keys}:replies"))
