"""Time the commands that take, list, drop and stop issue tasks, with few and with many of them.

One chat gets more and more tasks, and as many quiet pull requests. The baseline is `!help`, which
the bridge answers without reading anything.
"""

import asyncio
import statistics
import time

from corral.local.servers import wait
from corral.local.stack.cowboy import RUNNER
from corral.local.stack.gateway import SOURCE
from corral.runner.follow.records import Address
from tests.bench.chat import GHOST, Chat
from tests.bench.follow import store_records
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import AGENT, PATIENCE_S
from tests.harness.night.backlog_stack import PROCESSES, BacklogStack

COUNTS = (1, 50, 500)
BATCH_MAX = 50  # of one `!issue`
ROUNDS = 9
ANSWERS = {
    "!help": "Just write to me",
    "!issues": "**Running**",
    "!issues all": "**Running**",
    "!issues 2": "Issue 2 in",
    "!status": "Open requests",
    "!usage": "usage",
    "!pulls": "Open pull requests",
}
PROGRAMS = {
    "messages": ("messages", "--origin", "issue"),
    "trace": ("trace", "issue:2"),  # the first issue; number 1 is a pull request
}


async def time_program_ms(stack, words):
    started_s = time.monotonic()
    await stack.run("corral", *words)
    return (time.monotonic() - started_s) * 1000


async def store_pulls(stack, count):
    """Give the chat that many more pull requests, which the runner reads when it starts."""
    await stack.stop(RUNNER)
    (channels,) = stack.base.glob("far/**/channels")
    (home,) = stack.base.glob("homes/person-*")
    address = Address(home.name, channel="chat", is_from_person=True)
    directory = channels / f"pulls-{AGENT}" / SOURCE
    await asyncio.to_thread(store_records, directory, stack.forge, count, address)
    await stack.start(RUNNER)


async def take_issues(stack, chat, count):
    """Return how long the answer took, once the first tasks are past their clones."""
    marks = stack.model_folder / f"started-{time.monotonic_ns()}"
    command = stack.compose_command(count, f"echo >> {marks}; sleep 600")
    took_s = await chat.time_reply(command, "Taken")

    def have_started():
        return marks.exists() and marks.stat().st_size == min(count, PROCESSES - 1)

    await wait.until_true(have_started, PATIENCE_S, "the first tasks to start")
    return took_s * 1000


async def time_commands(stack, chat, added):
    """Only the newest batch of tasks is still open. The others have been stopped."""
    await store_pulls(stack, added)
    while added > BATCH_MAX:
        await take_issues(stack, chat, BATCH_MAX)
        await chat.time_reply("!stop all", "Stopped issue")
        added -= BATCH_MAX
    figures = {"!issue": await take_issues(stack, chat, added)}
    for command, answer in ANSWERS.items():
        rounds = [await chat.time_reply(command, answer) for _ in range(ROUNDS)]
        figures[command] = statistics.median(rounds) * 1000
    figures["issues_of_help"] = figures["!issues"] / figures["!help"]
    for name, words in PROGRAMS.items():
        rounds = [await time_program_ms(stack, words) for _ in range(ROUNDS)]
        figures[name] = statistics.median(rounds)
    figures["!stop all"] = await chat.time_reply("!stop all", "Stopped issue") * 1000
    first = max(stack.forge.issues) - added + 1  # it has a clone
    figures["!drop"] = await chat.time_reply(f"!drop {first}", "dropped. It has no clone") * 1000
    return figures


async def measure():
    """Return each command's milliseconds, by the number of tasks."""
    ready_to_start()
    async with BacklogStack() as stack, NioPerson(stack.person.url, "owner") as person:
        chat = Chat(person, await person.room(GHOST))
        await chat.time_echo_ms(0)  # creates the chat's home
        return {
            str(count): await time_commands(stack, chat, count - before)
            for before, count in zip((0, *COUNTS), COUNTS, strict=False)
        }
