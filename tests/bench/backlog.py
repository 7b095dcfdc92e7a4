"""Time issue tasks through every service, and the chat's own replies while they run.

Each task has its own sandboxed stub agent and clone, and reads its issue from a mock of GitHub.
The ideal time is that of the tasks' work alone, on the processes that are not left to people.
"""

import asyncio
import math
import os
import statistics
import sys
import time

from corral.local.servers import wait
from tests.bench import commands, first_call, large_clones
from tests.bench.bridge import backlog as waiting_tasks
from tests.bench.chat import GHOST, Chat
from tests.bench.report import Bounds, finish, judged, listed, make_parser, show_bounds
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.night.backlog_stack import PROCESSES, BacklogStack

TASK_S = 10.0
PAUSE_S = 3.7  # between messages, so that they meet the tasks in every phase
IDLE_REPLIES = 7
ALL_S = 500.0
BOUNDS: Bounds = {
    "tasks, of the ideal time": (("tasks", "of_ideal"), 1.25, 1.72, False),
    "reply meanwhile, of idle": (("replies", "of_idle"), 1.5, 1.5, False),
    "colleague's clone, of owner": (("large_clones", "of_owner"), 1.0, 1.2, False),
    "200 waiting tasks, CPU of 20": (("waiting", "cpu_ratio"), 1.2, 1.2, False),
    "… memory of 20": (("waiting", "memory_ratio"), 1.05, 1.05, False),
    "!issues with 500, of !help": (("commands", "500", "issues_of_help"), 2.0, 2.0, False),
}
ANSWERED = "SELECT count(*) FROM bridge_issues WHERE reason = 'answered'"


async def measure_tasks(tasks, task_s=TASK_S):
    """The time runs from the command until the ledger has ended the last task."""
    ready_to_start()
    async with BacklogStack() as stack, NioPerson(stack.person.url, "owner") as person:
        chat = Chat(person, await person.room(GHOST))
        await chat.time_echo_ms(0)  # starts the chat's process
        idle_ms = [await chat.time_echo_ms(1) for _ in range(IDLE_REPLIES)]
        command = stack.compose_command(tasks, f"sleep {task_s}")

        async def time_tasks():
            async def have_ended():
                return await stack.pool.fetchval(ANSWERED) == tasks

            await wait.until_async(have_ended, ALL_S, "the tasks to end")
            return time.monotonic() - started_s

        started_s = time.monotonic()
        await chat.time_reply(command, "Taken")
        timing = asyncio.create_task(time_tasks())
        busy_ms = []
        while not timing.done():
            busy_ms.append(await chat.time_echo_ms(PAUSE_S))
    ideal_s = math.ceil(tasks / (PROCESSES - 1)) * task_s
    took_s = timing.result()
    replies = {"idle_ms": statistics.median(idle_ms), "busy_ms": statistics.median(busy_ms)}
    replies |= {"slowest_ms": max(busy_ms), "of_idle": replies["busy_ms"] / replies["idle_ms"]}
    return {
        "tasks": {"took_s": took_s, "ideal_s": ideal_s, "of_ideal": took_s / ideal_s},
        "replies": replies,
    }


def show(figures):
    for name in ("tasks", "replies", "first_call", "large_clones", "waiting", "load"):
        if name in figures:
            print(f"{name}: {listed(figures[name])}")
    for count, times in figures.get("commands", {}).items():
        print(f"with {count} tasks and pull requests, ms: {listed(times)}")
    show_bounds(figures["bounds"])


def main():
    parser = make_parser("backlog", __doc__)
    parser.add_argument("--quick", action="store_true", help="6 tasks instead of 20")
    given = parser.parse_args()
    load = os.getloadavg()[0]
    figures = asyncio.run(measure_tasks(6 if given.quick else 20))
    figures["load"] = {"before": load, "after": os.getloadavg()[0]}
    figures["first_call"] = asyncio.run(first_call.measure(3 if given.quick else 5))
    if given.quick:
        figures["left_to_full_run"] = ["large clones", "waiting tasks at rest", "the commands"]
    else:
        figures["large_clones"] = asyncio.run(large_clones.measure(5))
        figures["waiting"] = asyncio.run(waiting_tasks.measure())
        figures["commands"] = asyncio.run(commands.measure())
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(given, figures, show)


if __name__ == "__main__":
    sys.exit(main())
