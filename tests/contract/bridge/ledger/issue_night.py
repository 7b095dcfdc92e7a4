"""A seeded night of issue tasks in the in-process bridge, and the checker of its outcome.

Alice and Bob send commands, stops, retries and answers, while labels come and go. A death is an
error at a crash point, followed by a stop of the bridge that cancels whatever else it was doing.
"""

import itertools
import random
import re
from collections import Counter
from dataclasses import dataclass, replace

from corral.bridge import crashpoints as points
from corral.bridge import ids, ports
from corral.bridge.errors import LedgerError
from corral.bridge.issues import label_events
from corral.bridge.ledger.issue_tasks.issues import Ending
from corral.bridge.origins import Origin
from corral.core.chat.commands import AgentKind
from corral.core.wire import issues as wire
from corral.core.wire.issues import LabelEvent, LabelKind, Obstacle
from corral.core.wire.run_facts import RunFacts
from corral.local.servers.wait import WaitTimeoutError, until_async
from tests.contract.bridge.ledger.chat import DIRECT, PATIENCE_S
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.unit.bridge.sample_events import reply

STEPS = 16
ISSUES = range(1, 7)
CHATS = {DIRECT: ALICE, ROOM: BOB}
SCRIPTS = ("task 0", "task 0", "task 0.05", "task inf", "ask", "fail", "closed", "no_clone")
OBSTACLES = {"closed": Obstacle.CLOSED, "no_clone": Obstacle.NO_CLONE}
DEATHS = (
    points.ISSUE_COMMAND_WRITTEN,
    points.ISSUE_COMMAND_COMMITTED,
    label_events.WRITTEN,
    label_events.ADMITTED,
    points.ISSUE_START_WRITTEN,
    points.ISSUE_STARTED,
    points.PREPARED,
    points.CALLED,
    points.RESULT,
    points.REPLY_SENT,
    points.ISSUE_END_WRITTEN,
    points.ISSUE_ENDED,
    points.ROOM_NOTICE_SENT,
)
SETTINGS = {"concurrency": 4, "scout": {"idempotent": True}}
DUE = """UPDATE bridge_issues SET due_at = now()
          WHERE state = 'waiting' AND (SELECT true FROM bridge_intake FOR UPDATE)"""
PAUSES_DUE = """UPDATE bridge_queue_pauses SET due_at = now()
                 WHERE (SELECT true FROM bridge_intake FOR UPDATE)"""
OPEN = """SELECT jsonb_strip_nulls(to_jsonb(i))::text FROM bridge_issues AS i WHERE NOT summarised
          UNION ALL SELECT jsonb_strip_nulls(to_jsonb(d))::text FROM bridge_delegations AS d
                     WHERE terminal_at IS NULL
          UNION ALL SELECT jsonb_strip_nulls(to_jsonb(n))::text FROM bridge_room_notices AS n
                     WHERE done_at IS NULL"""
QUESTIONS = """SELECT c.event_id, room_id, issue
                 FROM bridge_delegation_controls AS c JOIN bridge_delegations AS d USING (job_id)
                WHERE c.kind = 'question' AND c.event_id IS NOT NULL AND d.state = 'awaiting_input'
                ORDER BY d.seq"""
FAILURES = """SELECT primary_event_id AS event_id, room_id, issue FROM bridge_delegations
               WHERE reason = 'task_failed' AND terminal_at IS NOT NULL ORDER BY seq"""
# The next bridge does this once a worker's process has exited, but here the process lives on.
EXPIRE = "UPDATE bridge_delegations SET lease_expires_at = now() WHERE lease_expires_at > now()"
PREPARED = "SELECT a2a_message_id FROM bridge_delegations WHERE prepared_at IS NOT NULL"


@dataclass(frozen=True)
class Run:
    """A message that the agent has acted on. `stopped` has the tasks that it must not belong to."""

    sent: ports.Submission
    script: str
    stopped: frozenset[str]
    token: str


class Runner:
    """An idempotent agent with three processes, which draws a script for each run."""

    def __init__(self, agent, rng):
        self.runs = {}  # by message id
        self.scripts = SCRIPTS
        self.stopped = set()
        self.in_flight = set()  # messages that were on their way when a stop was committed
        self.overlaps = []
        self._agent = agent
        self._rng = rng
        self._send = agent.send
        self._get = agent.get
        self._find = agent.find
        agent.send = self._receive
        agent.get = self._poll
        agent.find = self._look_up
        agent.idempotent = True
        agent.card_answer = ports.Card(
            "agent",
            "1.0",
            idempotent_for_s=86_400,
            lists_tasks=True,
            chat=True,
            declared_kind=AgentKind.ACP,
            issue_processes=3,
        )

    async def _receive(self, sent):
        if numbers := wire.decode_query(sent.text):
            entries = [wire.Entry(number=one, state=wire.IssueState.OPEN) for one in numbers]
            report = wire.Report(project="app", repository="r1", url="", entries=entries)
            view = ports.TaskView("query", "c", ports.TaskState.COMPLETED, report.encode())
            return ports.Task(view)
        if sent.task_id or not (sent.chat and sent.chat.issue):
            return self._add_result(await self._send(sent))
        if sent.message_id not in self.runs:
            self._begin(sent)
        run = self.runs[sent.message_id]
        script = "task 0" if run.script in OBSTACLES else run.script
        return self._add_result(await self._send(replace(sent, text=f"{script} {run.token}")))

    def _begin(self, sent):
        number = sent.chat.issue.number
        for task in self._agent.tasks.values():
            other = task.submission.chat.issue
            if other and other.number == number and task.view().state not in ports.TASK_ENDED:
                self.overlaps.append(number)
        script = self._rng.choice(self.scripts)
        if script in OBSTACLES and not sent.chat.issue.starts:
            script = "task 0"
        stopped = frozenset(() if sent.message_id in self.in_flight else self.stopped)
        self.runs[sent.message_id] = Run(sent, script, stopped, f"result{len(self.runs)}x")

    async def _poll(self, *arguments):
        return self._add_result(await self._get(*arguments))

    async def _look_up(self, *arguments):
        return self._add_result(await self._find(*arguments))

    def _add_result(self, response):
        if not isinstance(response, ports.Task):
            return response
        view = replace(response.view, asks_approval=False)
        run = self.runs.get(self._agent.tasks[view.task_id].submission.message_id)
        if run and run.script in OBSTACLES:
            view = replace(
                view, facts=RunFacts(issue_result=wire.Result(obstacle=OBSTACLES[run.script]))
            )
        return ports.Task(view)


class Night:
    """`seen` counts what has really happened, as opposed to what was drawn."""

    def __init__(self, chat, rng, *, has_budget):
        self.chat = chat
        self.runner = Runner(chat.agent, random.Random(rng.random()))
        self.commands = []
        self.labels = []
        self.retries = Counter()  # by task
        self.ever_stopped = set()
        self.seen = Counter()
        self._rng = rng
        self._cursors = itertools.count(1)
        self.deaths = set()
        self._is_dead = False
        self._settings = SETTINGS | {"order": rng.choice(["conversation"] * 3 + ["room"])}
        self._budget = {"unprompted_budget": {"runs": 1}} if has_budget else {}

    def pass_point(self, name):
        """The crash points' observer."""
        if name in self.deaths and not self._is_dead:
            self.deaths.remove(name)
            self._is_dead = True
            self.seen[f"death at {name}"] += 1
            self.chat.request_stop()
            raise LedgerError("the night has killed the bridge")

    async def play(self):
        acts = {
            self.send_command: 5,
            self._redeliver_command: 1,
            self._add_label: 4,
            self._keep_label: 1,
            self._remove_label: 2,
            self.stop_all: 1,
            self._stop_one: 2,
            self._retry: 2,
            self._answer: 1,
            self._finish_work: 2,
        }
        self.deaths = set(self._rng.sample(DEATHS, 2))
        await self.start()
        for act in self._rng.choices(list(acts), list(acts.values()), k=STEPS):
            await act()
            await self._wait_for("SELECT true FROM pg_sleep($1)", self._rng.choice([0, 0.02, 0.06]))
        await self.finish()

    async def finish(self):
        """Lift the budget, answer the questions, and wait until every task has ended."""
        self.runner.scripts = ["task 0"]
        if self._budget:
            self._budget = {}
            await self.start()
        try:
            await until_async(self._is_morning, PATIENCE_S, "every task to end")
        except WaitTimeoutError as error:
            for row in await self.chat.ledger.fetch(OPEN):
                error.add_note(row[0])
            raise

    async def start(self):
        await self.chat.stop()
        await self.chat.ledger.execute(EXPIRE)
        self._is_dead = False
        self.runner.in_flight.clear()
        await self.chat.start(**self._settings, **self._budget, is_dead=lambda: self._is_dead)

    async def _revive(self):
        while self._is_dead:
            await self.start()

    async def _wait_for(self, query, *values):
        async def is_true():
            await self._revive()
            return await self.chat.ledger.fetchval(query, *values)

        await until_async(is_true, PATIENCE_S, query)

    async def _is_morning(self):
        await self._answer()
        await self._finish_work()
        await self._revive()
        return await self.chat.ledger.fetchval(f"SELECT NOT EXISTS ({OPEN})")

    async def _deliver(self, event, transaction=""):
        """Repeat the transaction until it is acknowledged, as a homeserver does."""

        async def is_acknowledged():
            await self._revive()
            return await self.chat.try_delivery(event, transaction) == 200

        await until_async(is_acknowledged, PATIENCE_S, "the transaction")

    async def _write(self, body, room, **content):
        event = self.chat.add_message(body, CHATS[room], room, **content)
        await self._deliver(event)
        return event

    async def send_command(self, numbers="", room=None):
        numbers = numbers or " ".join(map(str, self._rng.choices(ISSUES, k=3)))
        room = room or self._rng.choice([*CHATS])
        self.commands.append(await self._write(f"!issue {numbers}", room))

    async def _redeliver_command(self):
        if self.commands:
            self.seen["redelivery"] += 1
            await self._deliver(self._rng.choice(self.commands), f"again{next(self._cursors)}")

    async def _emit(self, event):
        """List the event until the bridge's cursor has passed it, as a gateway does."""
        cursor = next(self._cursors)
        late = ports.LateTask(
            cursor, event.id, "labels", "", "", True, "", RunFacts(label_event=event)
        )

        async def is_admitted():
            await self._revive()
            if await self.chat.ledger.fetchval("SELECT cursor FROM bridge_late_cursors") == cursor:
                return True
            if self.chat.agent.late.empty():
                self.chat.agent.late.put_nowait(late)
            return False

        await until_async(is_admitted, PATIENCE_S, "the label's event")

    async def _change_label(self, kind, number):
        fields = {"project": "app", "repository": "r1", "number": number, "owner": ALICE}
        self.labels.append(LabelEvent(id=f"label{len(self.labels)}", kind=kind, **fields))
        await self._emit(self.labels[-1])

    async def _add_label(self):
        await self._change_label(LabelKind.ADDED, self._rng.choice(ISSUES))

    async def _remove_label(self):
        if self.labels:
            await self._change_label(LabelKind.REMOVED, self._rng.choice(self.labels).number)

    async def _keep_label(self):
        if self.labels:
            self.seen["kept label"] += 1
            await self._emit(self._rng.choice(self.labels))

    async def _record_stop(self, task_ids):
        prepared = {row[0] for row in await self.chat.ledger.fetch(PREPARED)}
        self.runner.in_flight |= prepared
        self.runner.stopped.update(task_ids)
        self.ever_stopped.update(task_ids)

    async def stop_all(self, room=None):
        room = room or self._rng.choice([*CHATS])
        await self._write("!stop all", room)
        query = "SELECT task_id FROM bridge_issues WHERE room_id = $1"
        await self._record_stop([row[0] for row in await self.chat.ledger.fetch(query, room)])

    async def _reply_to_one(self, query, body, before=lambda _task_id: None):
        """Reply to one of these posts, and return its task."""
        share = self._rng.random()  # one draw, however many there are
        rows = await self.chat.ledger.fetch(query)
        if not rows:
            return None
        event_id, room, task_id = rows[int(share * len(rows))]
        before(task_id)
        await self._write(body, room, **reply(event_id))
        self.seen[body] += 1
        return task_id

    async def _stop_one(self):
        if task_id := await self._reply_to_one(QUESTIONS, "!stop"):
            await self._record_stop([task_id])

    async def _retry(self):
        if task_id := await self._reply_to_one(FAILURES, "!retry", self.runner.stopped.discard):
            self.retries[task_id] += 1

    async def _answer(self):
        await self._reply_to_one(QUESTIONS, "the first")

    async def _finish_work(self):
        """End the long runs, and let the tasks that wait for a clone or a budget try again."""
        self.chat.agent.finish()
        await self.chat.ledger.execute(DUE)
        await self.chat.ledger.execute(PAUSES_DUE)


async def find_violations(night):
    """Compare what the rooms were told, what the agent has run, and what the ledger holds."""
    ledger = night.chat.ledger
    tasks = {row["task_id"]: row for row in await ledger.fetch("SELECT * FROM bridge_issues")}
    jobs = await ledger.fetch("SELECT * FROM bridge_delegations WHERE issue IS NOT NULL")
    posts = [post["content"] for room in CHATS for post in night.chat.find_posts("body", room)]
    violations = list(_check_acceptances(night, tasks, posts))
    violations += [f"double: two runs at once for issue {one}" for one in night.runner.overlaps]
    for task in tasks.values():
        own_jobs = [job for job in jobs if job["issue"] == task["task_id"]]
        # An answer that comes after its question has closed is a person's own request.
        own_jobs = [job for job in own_jobs if job["origin"] != Origin.MESSAGE]
        violations += _check_task(night, task, own_jobs, posts)
        night.seen[f"task {task['reason']}"] += 1
    for words in ("no clone is free", "a daily budget is used up"):
        night.seen[words] += _count_posts(posts, words)
    if unknown := set(night.runner.runs) - {job["a2a_message_id"] for job in jobs}:
        violations.append(f"double: {len(unknown)} runs belong to no task")
    return violations


def _count_posts(posts, words):
    return sum(words in " ".join(post["body"].split()) for post in posts)


def _check_acceptances(night, tasks, posts):
    """The tasks are those that a reply calls taken, and one for each label without a refusal."""
    expected = set()
    for command in night.commands:
        event_id = command["event_id"]
        replies = [post["body"] for post in posts if f"'{event_id}'" in str(post)]
        if len(replies) != 1:
            yield f"replies: {len(replies)} to the command {event_id}"
        for text in replies:
            taken = text.partition("\n\n")[0] if text.startswith("Taken") else ""
            numbers = re.findall(r"^- #(\d+)", taken, re.MULTILINE)
            expected.update(ids.issue_task(event_id, "scout", int(one)) for one in numbers)
    for number in ISSUES:
        events = [one for one in night.labels if one.number == number]
        added = [one for one in events if one.kind is LabelKind.ADDED]
        started = {ids.issue_task(one.id, "scout", number) for one in added} & set(tasks)
        expected |= started
        refusals = _count_posts(posts, f"Issue {number}: its label starts nothing")
        if len(started) + refusals != len(added):
            yield f"labels: {len(added)} on {number}, {len(started)} tasks, {refusals} refusals"
        withdrawn = sum(tasks[one]["reason"] == Ending.WITHDRAWN for one in started)
        if withdrawn != _count_posts(posts, f"Issue {number}: its task is withdrawn"):
            yield f"results: the withdrawals of issue {number} do not have one notice each"
    yield from (f"missing: task {one}" for one in expected - set(tasks))
    yield from (f"double: nobody was told of task {one}" for one in set(tasks) - expected)


def _check_task(night, task, jobs, posts):
    """A stop's reply or a withdrawal's notice stands for a result, and a `!retry` adds one."""
    task_id = task["task_id"]
    name = f"issue {task['number']}, task {task_id} ({task['reason']})"
    was_stopped = task_id in night.ever_stopped
    message_ids = {job["a2a_message_id"] for job in jobs}
    runs = [run for key, run in night.runner.runs.items() if key in message_ids]
    if any(task_id in run.stopped for run in runs):
        yield f"after a stop: {name}"
    if task["reason"] == Ending.STOPPED and not was_stopped:
        yield f"missing: nobody has stopped {name}"

    runs = [run for run in runs if run.script != "no_clone"]
    least = 0 if was_stopped or task["reason"] == Ending.WITHDRAWN else 1
    most = 0 if task["reason"] == Ending.WITHDRAWN else 1 + night.retries[task_id]
    if not least <= len(runs) <= most:
        yield f"{'double' if runs else 'missing'}: {len(runs)} runs of {name}"
    results = [job for job in jobs if job["primary_event_id"] or job["notice_event_id"]]
    if not least <= len(results) <= 1 + night.retries[task_id]:
        yield f"results: {len(results)} for {name}"
    for run in runs:
        count = _count_posts([one for one in posts if "Summary for" not in one["body"]], run.token)
        if run.script not in ("closed", "fail") and not least <= count <= 1:
            yield f"results: {count} posts of one run of {name}"
