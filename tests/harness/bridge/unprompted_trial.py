"""One seeded trial of jobs that no message started: two workers, an encrypted room, kills.

Each kind of job is a workload class in `WORKLOADS`. Its `start` runs before the kills and its
`stop` after them. Its `check` returns violations of its own accounting. `check_posts` then requires
one final message in the room for every job, and no other.
"""

import re
import sys
import time
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import pairwise

from corral.bridge import crashpoints, ids
from corral.bridge.domain import Reason
from corral.bridge.ids import Stage
from corral.bridge.ledger.database import connection
from corral.bridge.matrix.messages import NOTICES, OUR_ID, PARTIAL, PLACEHOLDER
from corral.local.servers import wait
from corral.local.servers.matrix_client import shown
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.supervisor import Service
from corral.local.stack.bridge import BRIDGE, POSTGRES
from corral.local.stack.gateway import responds
from tests.harness.bridge.encrypted_stack import GHOST, TIMEOUT_S, secret_text
from tests.harness.bridge.webhook_workload import Webhooks

WORKER = "worker"
SETTINGS = {
    "schedule_interval_min_s": 1,
    "schedule_catch_up_s": 5,
    "schedule_failures_max": 100,
    "placeholder_after_s": 0.5,
    "max_task_progress_posts": 0,
}
FAULTS = {(BRIDGE,): 3, (WORKER,): 2, (BRIDGE, WORKER): 2, (POSTGRES,): 1, (): 4}  # (): a point
FAULTS_PER_TRIAL = 4
JOBS = "SELECT * FROM bridge_delegations WHERE origin <> 'message' AND room_id = $1 ORDER BY seq"


@dataclass
class Trial:
    """`person` is alone with the agent in the encrypted `room`."""

    stack: object
    person: object
    room: str
    rng: object
    texts: dict = field(default_factory=dict)  # what the reply must contain, by origin name

    async def fetch(self, query, *arguments):
        async with connection(self.stack.target) as made:
            return await made.fetch(query, *arguments)

    def posts(self):
        return self.person.messages(self.room, GHOST)

    async def command(self, text):
        """Send a command, and return the text of its reply."""
        asked = await self.person.say(self.room, text)
        replies = await self.person.until(lambda: self.person.replies(self.room, asked), text)
        return shown(replies[0])


class Schedules:
    """One schedule whose runs outlast its interval, and two quick ones."""

    points = crashpoints.SCHEDULE_DUE, crashpoints.SCHEDULE_WRITTEN, crashpoints.SCHEDULE_COMMITTED

    def __init__(self, trial):
        self.trial, self.made = trial, {}

    async def start(self):
        for kind in ("slow", "quick", "quick"):
            interval_s, text = self.trial.rng.randint(1, 3), secret_text()
            prompt = f"slow {interval_s + 0.2} {text}" if kind == "slow" else text
            reply = await self.trial.command(f"!schedule every {interval_s}s {prompt}")
            name, first = re.search(r"`(\w+)`.* next run \w+ (.*) UTC", reply).groups()
            first_at = datetime.fromisoformat(first).replace(tzinfo=UTC)
            self.made[name] = first_at, timedelta(seconds=interval_s)
            self.trial.texts[name] = text

    async def stop(self):
        """Remove the schedules once the bridge has passed the last kill's instants."""
        self.stopped_at = datetime.now(UTC)
        passed = "SELECT bool_and(next_at > $2) FROM bridge_schedules WHERE room_id = $1"
        await self.trial.stack.until(passed, self.trial.room, self.stopped_at)
        await self.trial.command("!unschedule all")

    async def check(self, jobs):
        errors, posts = [], [shown(post) for post in self.trial.posts()]
        for name, (first_at, interval) in self.made.items():
            query = "SELECT * FROM bridge_schedule_skips WHERE schedule_id = $1"
            skips, runs = await self.trial.fetch(query, name), select(jobs, name)
            errors += check_instants(name, first_at, interval, self.stopped_at, runs, skips)
            missed = sum(skip["reason"] == "missed" for skip in skips)
            if missed != (told := sum(f"`{name}` missed" in post for post in posts)):
                errors.append(f"{name}: {told} notices for {missed} missed spans")
        return errors


WORKLOADS = [Webhooks, Schedules]


def select(jobs, name):
    return [job for job in jobs if job["origin_name"] == name]


def check_instants(name, first_at, interval, until, runs, skips):
    """Every instant up to `until` has exactly one run or skip, and no two runs overlap."""
    counted = Counter(datetime.fromisoformat(run["event_id"].split(":", 2)[2]) for run in runs)
    for skip in skips:
        counted.update(skip["first_at"] + interval * number for number in range(skip["instants"]))
    last_at = max([until, *counted])
    due = {first_at + interval * number for number in range((last_at - first_at) // interval + 1)}
    errors = [
        f"{name}: {instant} has {counted[instant]} outcomes"
        for instant in sorted(due | set(counted))
        if counted[instant] != (instant in due)
    ]
    return errors + [
        f"{later['event_id']} overlaps the run before it"
        for earlier, later in pairwise(runs)
        if later["created_at"] < earlier["terminal_at"]
    ]


def check_posts(trial, jobs):
    """Each job has one final message that its reader can decrypt, and started at most once."""
    finals = [
        post
        for post in trial.posts()
        if not (post["content"].get(PARTIAL) or shown(post).endswith(PLACEHOLDER))
    ]
    errors, stages = [], (Stage.PRIMARY, Stage.EDIT, Stage.NOTICE)
    for job in jobs:
        ours = {ids.matrix_txn(stage, 0, job["job_id"], job["ghost"]) for stage in stages}
        texts = [shown(post) for post in finals if post["content"][OUR_ID] in ours]
        finals = [post for post in finals if post["content"][OUR_ID] not in ours]
        reason = Reason(job["reason"])
        expected = {
            Reason.ANSWERED: trial.texts.get(job["origin_name"], ""),
            Reason.CALL_UNCERTAIN: NOTICES[reason].partition(" Send !retry")[0],
            Reason.CANCELED: "Canceled",
        }.get(reason)
        if expected is None or [expected in text for text in texts] != [True]:
            errors.append(f"{job['event_id']} ended {reason} with {texts}")
        if job["prompt"] is not None or job["result"] is not None:
            errors.append(f"{job['event_id']}: content is left")
    errors += [
        f"no job posted {shown(post)!r}" for post in finals if re.match(r"\w+ \S+:\s", shown(post))
    ]
    for name, text in trial.texts.items():
        reasons = Counter(job["reason"] for job in select(jobs, name))
        starts = trial.stack.agent.starts(text)
        if not 0 <= starts - reasons[Reason.ANSWERED] <= reasons[Reason.CALL_UNCERTAIN]:
            errors.append(f"{name}: {starts} starts for {dict(reasons)}")
    return errors


async def add_worker(stack):
    """Start a second bridge process, which only works on jobs."""
    port, argv = free_port(), [sys.executable, "-P", "-m", "corral.bridge.main", "run"]
    own = {"BRIDGE_LISTEN_PORT": str(port), "BRIDGE_TAKES_TRANSACTIONS": "false"}
    environment, url = {**stack.bridge.environment, **own}, f"http://{LOOPBACK}:{port}/healthz"
    service = Service(WORKER, lambda _: argv, environment, stack.base, lambda: responds(url))
    stack.supervisor.add(service)
    await stack.supervisor.start(WORKER, timeout_s=TIMEOUT_S)


async def disturb(trial, points):
    stack, rng = trial.stack, trial.rng
    for _ in range(FAULTS_PER_TRIAL):
        await wait.at(time.monotonic() + rng.uniform(0.3, 2.0))
        [names] = rng.choices(list(FAULTS), list(FAULTS.values()))
        for name in names:
            stack.supervisor.kill(name)
        if not names:
            async with stack.killed_at(rng.choice(points)):
                pass
        for name in (POSTGRES, BRIDGE, WORKER):
            await stack.supervisor.ready(name, TIMEOUT_S)


async def run_trial(stack, person, rng):
    """Return the violations, and how the jobs ended."""
    room = await person.encrypted_room(rotation_period_msgs=rng.randint(1, 20))
    trial = Trial(stack, person, room, rng)
    workloads = [kind(trial) for kind in WORKLOADS]
    for workload in workloads:
        await workload.start()
    await disturb(trial, [point for workload in workloads for point in workload.points])
    for workload in workloads:
        await workload.stop()
    await stack.idle()
    await trial.command("!status")  # the room has everything before this reply
    jobs = await trial.fetch(JOBS, room)
    errors = check_posts(trial, jobs)
    for workload in workloads:
        errors += await workload.check(jobs)
    if not all(map(person.can_decrypt, await person.ciphertexts(room))):
        errors.append("an event cannot be decrypted")
    return errors, Counter((job["origin"], job["reason"]) for job in jobs)
