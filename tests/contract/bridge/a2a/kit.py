"""Helpers for the A2A client tests: configure one agent and send messages to it."""

import contextlib
import uuid

from corral.bridge.a2a.agents import HttpAgents
from corral.bridge.a2a.requests import Version
from corral.bridge.a2a.target import Target
from corral.bridge.ports import Submission, Task
from corral.local.servers.wait import until_async
from corral.local.testing.a2a_agent import Options, serving
from corral.local.testing.a2a_tasks import Agent

AGENT = "scout"
WAIT_S = 60


@contextlib.asynccontextmanager
async def agents(url, **options):
    """A client for one agent at `url`."""
    if options.get("version") is not None:
        options["version"] = Version(options["version"])
    client = HttpAgents({AGENT: Target(AGENT, url, **options)})
    try:
        yield client
    finally:
        await client.close()


@contextlib.asynccontextmanager
async def serve_agent(folder, **options):
    """Serve the scriptable agent in this process. Yields it and its URL."""
    agent = Agent(folder / "effects")
    try:
        async with serving(agent, Options(**options), socket=folder / "agent", port=0) as url:
            yield agent, url
    finally:
        agent.close()


def submission(text, **fields):
    """A first message in a context of its own, unless `fields` say otherwise."""
    given = {
        "agent": AGENT,
        "message_id": uuid.uuid4().hex,
        "context_id": uuid.uuid4().hex,
        "task_id": None,
        "text": text,
        "user": "@ann:example.org",
    }
    return Submission(**(given | fields))


def view(answer):
    """The view of an answer that must be a task."""
    assert isinstance(answer, Task), answer
    return answer.view


async def start_task(client, text, **fields):
    return view(await client.send(submission(text, **fields)))


async def wait_until_stopped(client, task):
    """Poll until the task has ended or needs input."""

    async def poll():
        now = view(await client.get(AGENT, task.task_id))
        return now.state not in {"submitted", "working"} and now

    return await until_async(poll, WAIT_S, "the task to stop")


async def run_task(client, text):
    return await wait_until_stopped(client, await start_task(client, text))
