"""Measure the CPU time from `!issue` to the task's first model call, beside a start by hand.

The project has no `base_branch`, the sandbox is isolated, and the call passes the proxy that adds
the key. The model holds its response until the time is read. All of Corral's processes count with
their children, as do PostgreSQL and Redis. Synapse and the mock of GitHub do not.
"""

import asyncio
import json
import resource
import shlex
import subprocess
import sys
import time
from dataclasses import replace

from corral.local.servers import wait
from corral.local.stack.bridge import SYNAPSE
from tests.bench.chat import GHOST, Chat
from tests.bench.figures import take_median
from tests.bench.process import read_cpu_s
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import PATIENCE_S
from tests.harness.forge.mocks import GIT_ENV
from tests.harness.night.backlog_stack import BacklogStack
from tests.harness.night.pull_stack import PROJECT
from tests.unit.runner.turns.conftest import STUB

OWNER = "owner-1"
SERVER_NAME = GHOST.partition(":")[2]
WARM_UP_ROUNDS = 1
REST_S = 1.0
IDLE_MAX_S = 0.05  # of CPU time in a rest, once the previous task's end is dealt with
ANSWERED = "SELECT count(*) FROM bridge_issues WHERE reason = 'answered'"
_CLIENT = (
    "import os, _socket; port = int(os.environ['ANTHROPIC_BASE_URL'].rpartition(':')[2]); "
    "s = _socket.socket(); s.connect(('127.0.0.1', port)); "
    r"s.send(b'GET /v1/models HTTP/1.0\r\nx-api-key: %b\r\n\r\n' "
    "% os.environb[b'ANTHROPIC_API_KEY']); s.recv(999)"
)
CALL = shlex.join([sys.executable, "-IS", "-c", _CLIENT])


class Model:
    """A server whose `calls` have the writer of each request that waits for its response."""

    def __init__(self):
        self.calls = asyncio.Queue()

    async def accept(self, reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        self.calls.put_nowait(writer)

    async def read_at_call(self, read):
        """Return what `read` gives at the next call, and then respond."""
        writer = await asyncio.wait_for(self.calls.get(), PATIENCE_S)
        value = read()
        writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        writer.close()
        return value


class FirstCallStack(BacklogStack):
    """The backlog's deployment, without the settings that spare its nights some work."""

    def __init__(self, port):
        url = f"http://127.0.0.1:{port}"
        self.provider = {"ANTHROPIC_BASE_URL": url, "ANTHROPIC_API_KEY": "sk-dummy-for-a-benchmark"}
        super().__init__()

    def _configure_agent(self):
        agent = super()._configure_agent()
        del agent["projects"][PROJECT]["base_branch"]
        del agent["environment"]["SSL_CERT_FILE"]
        agent["environment"] |= self.provider
        return agent

    def _plan_sandbox(self):
        plan = super()._plan_sandbox()
        return replace(plan, homes=replace(plan.homes, owner=f"@{OWNER}:{SERVER_NAME}"))

    def read_cpu_s(self):
        services = self.bridge.supervisor.services | self.deployment.supervisor.services
        running = [one for name, one in services.items() if one.process and name != SYNAPSE]
        return sum(read_cpu_s(service.process.pid) for service in running)


async def wait_until_idle(stack):
    async def is_idle():
        before_s = stack.read_cpu_s()
        await wait.at(time.monotonic() + REST_S)
        return stack.read_cpu_s() - before_s < IDLE_MAX_S

    await wait.until_async(is_idle, PATIENCE_S, "the deployment to rest")


async def time_corral_s(stack, chat, model):
    answered = await stack.pool.fetchval(ANSWERED)
    command = stack.compose_command(1, CALL)
    await wait_until_idle(stack)
    before_s = stack.read_cpu_s()
    at_call = asyncio.create_task(model.read_at_call(stack.read_cpu_s))
    await chat.time_reply(command, "Taken")
    took_s = await at_call - before_s

    async def has_ended():
        return await stack.pool.fetchval(ANSWERED) > answered

    await wait.until_async(has_ended, PATIENCE_S, "the task to end")
    return took_s


def time_worktree_s(source, tree):
    git = ["git", "-C", source, "worktree"]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([*git, "add", "-q", "--detach", tree], env=GIT_ENV, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([*git, "remove", tree], env=GIT_ENV, check=True)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


async def time_adapter_s(stack, model):
    requests = {
        "initialize": {"protocolVersion": 1},
        "session/new": {"cwd": str(stack.base), "mcpServers": []},
        "session/prompt": {"prompt": [{"type": "text", "text": f"sh {CALL}"}]},
    }
    adapter = await asyncio.create_subprocess_exec(
        *STUB, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, env=stack.provider, cwd=stack.base
    )
    for method, params in requests.items():
        request = {"jsonrpc": "2.0", "id": method, "method": method, "params": params}
        adapter.stdin.write(json.dumps(request).encode() + b"\n")
    took_s = await model.read_at_call(lambda: read_cpu_s(adapter.pid))
    adapter.stdin.close()
    await adapter.wait()
    return took_s


async def measure(rounds):
    """Return the medians in seconds. Corral's own part is what a start by hand does not need."""
    ready_to_start()
    model = Model()
    samples = []
    async with (
        await asyncio.start_server(model.accept, "127.0.0.1", 0) as server,
        FirstCallStack(server.sockets[0].getsockname()[1]) as stack,
        NioPerson(stack.person.url, OWNER) as person,
    ):
        chat = Chat(person, await person.room(GHOST))
        for _ in range(WARM_UP_ROUNDS + rounds):
            sample = {
                "corral_s": await time_corral_s(stack, chat, model),
                "worktree_s": time_worktree_s(stack.base / PROJECT, stack.base / "tree"),
                "adapter_s": await time_adapter_s(stack, model),
            }
            sample["own_s"] = sample["corral_s"] - sample["worktree_s"] - sample["adapter_s"]
            samples.append(sample)
    counted = samples[WARM_UP_ROUNDS:]
    return {name: take_median(sample[name] for sample in counted) for name in samples[0]}
