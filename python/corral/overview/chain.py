"""Build a message's trace: its hops, the next step and the recorded facts. No I/O."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import Any, Final

from corral.bridge.ledger.operators.explanations import describe_retry
from corral.core.text import printable
from corral.cowboy.explain.facts import CHECK_RETRY
from corral.overview import gaps, hops
from corral.overview.gaps import ENDED_TASKS, is_unpublished
from corral.overview.hops import Hop
from corral.overview.tracing import BRIDGE, COWBOY, GATEWAY, TAMQ, Data, Records, daemon_key

RESUBMIT: Final = re.compile(r"(?:retry with|run) 'cowboy resubmit'")
WAKE_WORDS: Final = {
    "pending": "no delivery is confirmed yet",
    "awaiting_ack": "delivered, but not acknowledged",
    "injected": "delivered, which does not prove that the agent acted",
    "acknowledged": "acknowledged by the session, or by cowboy when the turn ended",
    "failed": "the retry limit was reached",
}


@dataclass(frozen=True)
class Fact:
    """What one service recorded. cowboy's verdict also has `uncertain` and `todo`."""

    service: str
    text: str
    uncertain: str = ""
    todo: str = ""
    is_output: bool = False  # a line that the agent printed, which may hold message content

    @property
    def sentence(self) -> str:
        doubt = f"; not certain: {self.uncertain}; do: {self.todo}." if self.uncertain else ""
        return f"{self.service}: {self.text}{doubt}"

    @property
    def lines(self) -> list[str]:
        doubt = [f"unknown: {self.uncertain}", f"do: {self.todo}"] if self.uncertain else []
        return [self.text, *doubt]


@dataclass(frozen=True)
class Chain:
    """A message's trace.

    `gap` is the missing step after the last hop, or None. `todo` is the next step, if any. `starts`
    counts the agent's committed starts; it is None if the service that records them is unreachable.
    """

    hops: tuple[Hop, ...]
    gap: str | None
    facts: tuple[Fact, ...]
    todo: str
    starts: int | None

    def as_dict(self, any_id: str) -> dict[str, Any]:
        return {
            "id": any_id,
            "complete": self.gap is None,
            "hops": [hop.as_dict() for hop in self.hops],
            "gap": self.gap,
            "certain": [fact.sentence for fact in self.facts],
            "next": self.todo or None,
            "starts": self.starts,
        }

    def lines(self) -> Iterator[str]:
        kind_width = max(len(hop.kind) for hop in self.hops)
        service_width = max(len(hop.service) for hop in self.hops)
        for hop in self.hops:
            text = f"{hop.kind:<{kind_width}}  {hop.service:<{service_width}}  {hop.id}"
            yield "  ".join(part for part in (text, hop.state, hop.at) if part)
        if self.gap is not None:
            yield f"gap: {self.gap}"
        for service, group in groupby(self.facts, key=lambda fact: fact.service):
            yield from ("", f"{service}:")
            yield from (f"  {line}" for fact in group for line in fact.lines)
        yield ""
        yield f"next: {self.todo or 'nothing is in transit; see the outcome above'}"


def build_chain(records: Records) -> Chain:
    """Build the trace. `records` must hold at least one record."""
    path = hops.list_hops(records)
    gap, todo = gaps.find_gap(records, path[-1])
    facts = tuple(_list_facts(records))
    return Chain(path, gap, facts, todo, _count_starts(records))


def _count_starts(records: Records) -> int | None:
    """Return how often the agent was started, or None if the records cannot show that."""
    if not records.turns:
        job = records.job
        if records.tasks:
            may_have_run = not all(is_unpublished(task) for task in records.tasks.values())
        else:
            may_have_run = job is not None and job["attempts"] > job["never_left"]
        return None if may_have_run else 0
    if any(daemon_key(case["agent"]) in records.troubles for case in records.turns.values()):
        return None
    return sum(int(case["turn"]["starts"]) for case in records.turns.values() if case["turn"])


def _list_facts(records: Records) -> Iterator[Fact]:
    """Yield each service's recorded facts, starting at the sender's end."""
    yield from (Fact(BRIDGE, line) for line in records.job_lines)
    for task in records.tasks.values():
        yield Fact(GATEWAY, _describe_task(task))
        if late := len(task["late"]):
            yield Fact(GATEWAY, f"{late} replies arrived after task {task['task_id']} had ended")
    for _, case in sorted(records.turns.items()):
        yield describe_turn(records, case)
        for stream, tail in (case["turn"] or {}).get("output", {}).items():
            for line in tail.splitlines():
                yield Fact(COWBOY, f"{stream}: {printable(line)}", is_output=True)
        if case.get("daemon"):
            yield Fact(COWBOY, f"its daemon is unreachable: {case['daemon']}")
    for wake in records.wakes.values():
        yield Fact(TAMQ, WAKE_WORDS.get(wake["state"]) or wake["state"])


def describe_turn(records: Records, case: Data) -> Fact:
    """Return cowboy's verdict, corrected by what the services before it have recorded."""
    text = case["certain"] or case["sentence"]
    todo = case["do"]
    job = records.job or {}
    is_posted = job.get("state") == "delivered" and job.get("reason") == "answered"
    if is_posted and case["verdict"] == "answered":
        return Fact(COWBOY, text)
    if describe_retry(job):
        return Fact(COWBOY, text)
    if job:  # the bridge has said that it has no retry
        todo = todo.removeprefix(CHECK_RETRY)
    if job or records.tasks:  # the reply to a resubmitted entry reaches no task, and so no room
        todo = RESUBMIT.sub("have the request sent again", todo)
    return Fact(COWBOY, text, case["uncertain"], todo)


def _describe_task(task: Data) -> str:
    if is_unpublished(task):
        return "the agent's inbox does not have its message: nothing was executed"
    if any(delivery["kind"] == "message" for delivery in task["deliveries"]):
        return "the agent's inbox may have its message: that is not recorded yet"
    if task["state"] in ENDED_TASKS:
        return f"the task ended: {task['state']}"
    return f"the agent's inbox got its message; the task is {task['state']}"
