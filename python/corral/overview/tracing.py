"""Collect each service's records of one message, starting from any of its ids.

Each record holds ids that lead to another service: a job has its A2A message and task, a task its
inbox entries, an entry its turn, and a turn its task and wakes. The services are queried until no
new id appears.
"""

import asyncio
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from corral.core.errors import UsageError
from corral.overview.readers import Readers
from corral.programs import Program, Question

BRIDGE = "a2a-bridge"
GATEWAY = "corral-gateway"
COWBOY = "cowboy"
TAMQ = "tamq"
ROUNDS_MAX: Final = 6
TURN: Final = re.compile(r"(?P<agent>[a-z][a-z0-9-]*)\.[a-z][a-z0-9-]*\.\d+\.\d+-\d+")
WAKE: Final = re.compile(r"\d+-[0-9a-f]{32}")
ISSUE: Final = re.compile(r"(?i)(?P<mark>issue[ :]#?|#)?(?P<number>[0-9]{1,9})")
# The error codes for an unknown id, and for an id that matches several jobs.
UNKNOWN: Final = frozenset({"not_found", "no_such_task", "invalid_request", "usage"})
ENCRYPTED: Final = "encrypted_event"
# The bridge has the id, but no job.
JOBLESS: Final = (ENCRYPTED, "delivery_skipped", "task_waiting")
SEVERAL: Final = "invalid_state"
UNKNOWN_HINT: Final = (
    "check that the id is complete and has not expired; a schedule must have run once. If the "
    "homeserver has not delivered the event yet, run a2a-bridge doctor"
)

Data = Mapping[str, Any]


class JoblessError(UsageError):
    """The bridge knows the id, but has no job for it. The message says why."""


@dataclass
class Records:
    """The records found for one message.

    `here` names the configured services. `troubles` has the error of each one that did not respond.
    cowboy has a daemon per agent, so its errors are keyed by `daemon_key(agent)`.
    """

    here: frozenset[str] = frozenset()
    job: Data | None = None
    job_lines: tuple[str, ...] = ()
    tasks: dict[str, Data] = field(default_factory=dict)
    turns: dict[str, Data] = field(default_factory=dict)  # explanations, by entry
    wakes: dict[str, Data] = field(default_factory=dict)
    wakers: frozenset[str] = frozenset()  # sources that wake a session, as AGENT.SOURCE
    troubles: dict[str, str] = field(default_factory=dict)
    several: list[str] = field(default_factory=list)  # the matches, if the id is ambiguous
    job_notice: str = ""  # the notice for the reason that the job ended

    @property
    def anything(self) -> bool:
        return bool(self.job or self.tasks or self.turns or self.wakes)


def is_late(turn_id: str) -> bool:
    """Whether the id is that of late output: a turn of stream epoch 0, which has no entry."""
    return bool(TURN.fullmatch(turn_id)) and turn_id.split(".")[2] == "0"


def daemon_key(agent: str) -> str:
    """Return the key of an agent's cowboy daemon in `Records.troubles`."""
    return f"{COWBOY} {agent}"


async def collect_records(any_id: str, readers: Readers) -> Records:
    """Collect all records of the message with this id.

    Raises `UsageError` if no service knows the id, or if it matches several messages.
    """
    await readers.start()
    agents = await asyncio.to_thread(_read_agents, readers.here, readers.variables)
    tracer = _Tracer(readers, agents)
    issue = ISSUE.fullmatch(any_id)
    await tracer.look_up_id(f"issue:{issue['number']}" if issue and issue["mark"] else any_id)
    if issue and not (tracer.records.anything or tracer.records.several):
        await tracer.look_up_id(f"issue:{issue['number']}")  # a transaction's id comes first
    if tracer.records.several:
        raise UsageError(
            f"{any_id!r} matches several messages", hint="; ".join(tracer.records.several)
        )
    for _ in range(ROUNDS_MAX):
        if not await tracer.follow_new_ids():
            break
    records = tracer.records
    if not records.anything:
        if tracer.jobless:
            raise JoblessError(tracer.jobless)
        silent = [f"{name}: {error}" for name, error in records.troubles.items()]
        raise UsageError(
            f"no reachable service has the id {any_id!r}",
            hint="; ".join(silent) or UNKNOWN_HINT,
        )
    return records


class _Tracer:
    def __init__(self, readers: Readers, agents: Mapping[str, Sequence[str]]) -> None:
        self.jobless = ""
        self._readers = readers
        self._asked: set[tuple[str, ...]] = set()
        self._agents = list(agents)
        wakers = (f"{agent}.{name}" for agent, names in agents.items() for name in names)
        here = frozenset(program.name for program in readers.here)
        self.records = Records(here=here, wakers=frozenset(wakers))

    async def look_up_id(self, any_id: str) -> None:
        turn = TURN.fullmatch(any_id)
        agents = [turn["agent"]] if turn else self._agents
        await asyncio.gather(
            self._load_job(any_id),
            self._load_tasks(any_id),
            self._load_wake(any_id),
            *(self._load_turns(agent, any_id) for agent in agents),
        )
        records = self.records
        if records.job is not None and str(records.job.get("txn_id")) == any_id:
            # Transaction ids are short, so an unrelated record may have the same id.
            others = [*records.tasks, *records.turns]
            if others:
                records.several += [f"job {records.job['job_id']}", *others]

    async def follow_new_ids(self) -> bool:
        """Look up every id that has not been looked up yet. Return whether there was any."""
        count = len(self._asked)
        records = self.records
        asking = []
        if records.job is not None:
            task_id = records.job.get("task_id") or records.job.get("a2a_message_id")
            asking.append(self._load_tasks(str(task_id)))
        for task in list(records.tasks.values()):
            if records.job is None:
                asking.append(self._load_job(task["task_id"]))
            keys = [message["entry_key"] for message in task["messages"] if "entry_key" in message]
            asking += [self._load_turns(task["agent"], key) for key in keys]
        for case in list(records.turns.values()):
            turn = case["turn"]
            if not turn:
                continue
            if is_late(turn["turn_id"]):  # its thread is the task that it follows
                asking.append(self._load_tasks(turn["turn_id"]))
            elif turn.get("thread"):
                asking.append(self._load_tasks(turn["thread"]))
                if records.job is None:  # the gateway may have purged the task
                    asking.append(self._load_job(turn["thread"]))
            asking.append(self._load_turn_wakes(turn["turn_id"]))
        for wake in list(records.wakes.values()):
            turn_id = wake.get("correlation_id")
            if wake.get("client_id") == COWBOY and turn_id and TURN.fullmatch(turn_id):
                asking.append(self._load_turns(turn_id.split(".")[0], turn_id))
        await asyncio.gather(*asking)
        return len(self._asked) > count

    async def _query(self, name: str, *words: str, part: str = "") -> Data | None:
        """Query a service. Return None for a failure, an unknown id or a repeated query.

        An error is recorded under `part`, or by default under the service's name.
        """
        if name not in self.records.here or (name, *words) in self._asked:
            return None
        self._asked.add((name, *words))
        answer = await self._readers.ask_at_once(name, Question("it", words))
        if answer.code == SEVERAL:
            self.records.several.append(answer.trouble)
        elif answer.code in JOBLESS:
            self.jobless = answer.trouble
        elif answer.data is None and answer.code not in UNKNOWN:
            self.records.troubles[part or name] = answer.trouble
        return answer.data

    async def _load_job(self, any_id: str) -> None:
        job = await self._query(BRIDGE, "jobs", "show", any_id)
        if job is None:
            return
        response = await self._query(BRIDGE, "jobs", "explain", str(job["job_id"]))
        self.records.job = job
        self.records.job_lines = tuple(response["lines"]) if response else ()
        self.records.job_notice = (response or {}).get("notice") or ""

    async def _load_tasks(self, any_id: str) -> None:
        response = await self._query(GATEWAY, "tasks", any_id)
        tasks = response["tasks"] if response is not None else []
        if len(tasks) > 1:  # a context id matches several tasks
            self.records.several += [f"task {task['task_id']}" for task in tasks]
        elif tasks:
            self.records.tasks[tasks[0]["task_id"]] = tasks[0]

    async def _load_turns(self, agent: str, any_id: str) -> None:
        response = await self._query(COWBOY, "explain", agent, any_id, part=daemon_key(agent))
        if not response:
            return
        for case in response["explanations"]:
            in_redis = case["redis"]
            if case.get("daemon"):
                self.records.troubles[daemon_key(agent)] = str(case["daemon"])
            if case["turn"] or case["notes"] or in_redis["in_stream"] or in_redis["outbox"]:
                self.records.turns[case["entry"]] = {**case, "agent": agent}

    async def _load_wake(self, any_id: str) -> None:
        if WAKE.fullmatch(any_id):
            response = await self._query(TAMQ, "message", any_id)
            if response is not None:
                self.records.wakes[response["message_id"]] = response

    async def _load_turn_wakes(self, turn_id: str) -> None:
        response = await self._query(TAMQ, "history", "--client", COWBOY, "--correlation", turn_id)
        if not response:
            return
        for wake in response["messages"]:
            self.records.wakes[wake["message_id"]] = wake


def _read_agents(here: Sequence[Program], variables: Mapping[str, str]) -> dict[str, list[str]]:
    """Map each agent on this host to its sources that wake a session."""
    agents: dict[str, list[str]] = {}
    if all(program.name != COWBOY for program in here):
        return agents
    for file in sorted(Path(variables.get("COWBOY_CONFIG_DIR", "")).glob("*/sources.json")):
        try:
            sources = json.loads(file.read_text(encoding="utf-8"))["sources"]
            wakers = [name for name, source in sources.items() if source["runner"]["kind"] == TAMQ]
        except OSError, ValueError, LookupError, TypeError, AttributeError:
            wakers = []  # `cowboy doctor` reports a broken file
        agents[file.parent.name] = wakers
    return agents
