"""Build a message's trace: its hops, the next step and the recorded facts. No I/O."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any, Final

from corral.core.text import printable
from corral.overview import gaps, hops
from corral.overview.gaps import ENDED_TASKS, is_unpublished
from corral.overview.hops import Hop
from corral.overview.tracing import BRIDGE, COWBOY, GATEWAY, TAMQ, Data, Records, daemon_key

# For programs that parse `certain`. The JSON of `cowboy explain` has the parts as fields.
VERDICT: Final = re.compile(r"(?!std(?:err|out): )(.*?); not certain: (.*?); do: (.*)\.")
WAKE_WORDS: Final = {
    "pending": "no delivery is confirmed yet",
    "awaiting_ack": "delivered, but not acknowledged",
    "injected": "delivered, which does not prove that the agent acted",
    "acknowledged": "acknowledged by the session, or by cowboy when the turn ended",
    "failed": "the retry limit was reached",
}


@dataclass(frozen=True)
class Chain:
    """`gap` is the missing step after the last hop, or None. `certain` lists the services' facts,
    and `todo` is the next step, if any. `starts` counts the agent's committed starts; it is None if
    the service that records them is unreachable."""

    hops: tuple[Hop, ...]
    gap: str | None
    certain: tuple[str, ...]
    todo: str
    starts: int | None
    printed: tuple[str, ...] = ()  # `certain` for the terminal: cowboy's verdict has three lines

    def as_dict(self, any_id: str) -> dict[str, Any]:
        return {
            "id": any_id,
            "complete": self.gap is None,
            "hops": [hop.as_dict() for hop in self.hops],
            "gap": self.gap,
            "certain": list(self.certain),
            "next": self.todo or None,
            "starts": self.starts,
        }

    def lines(self) -> Iterator[str]:
        of_kind = max(len(hop.kind) for hop in self.hops)
        of_service = max(len(hop.service) for hop in self.hops)
        for hop in self.hops:
            text = f"{hop.kind:<{of_kind}}  {hop.service:<{of_service}}  {hop.id}"
            yield "  ".join(part for part in (text, hop.state, hop.at) if part)
        if self.gap is not None:
            yield f"gap: {self.gap}"
        yield from _group_by_service(self.printed or self.certain)
        yield f"next: {self.todo or 'nothing is in transit; see the outcome above'}"


def _group_by_service(facts: Sequence[str]) -> Iterator[str]:
    """Print the facts under their service's name."""
    pairs = (fact.split(": ", 1) for fact in facts)
    for service, group in groupby(pairs, key=lambda pair: pair[0]):
        yield from ("", f"{service}:")
        yield from (f"  {text}" for _, text in group)
    yield ""


def build_chain(records: Records) -> Chain:
    """Build the trace. `records` must hold at least one record."""
    way = hops.list_hops(records)
    gap, todo = gaps.find_gap(records, way[-1])
    certain, printed = (tuple(_list_facts(records, split=split)) for split in (False, True))
    return Chain(way, gap, certain, todo, _count_starts(records), printed)


def _count_starts(records: Records) -> int | None:
    if not records.turns:
        job = records.job
        called = job is not None and job["attempts"] > job["never_left"] and not records.tasks
        return None if called or not all(map(is_unpublished, records.tasks.values())) else 0
    if any(daemon_key(case["agent"]) in records.troubles for case in records.turns.values()):
        return None
    return sum(int(case["turn"]["starts"]) for case in records.turns.values() if case["turn"])


def _list_facts(records: Records, *, split: bool) -> Iterator[str]:
    """Yield each service's recorded facts, starting at the sender's end."""
    yield from (f"{BRIDGE}: {line}" for line in records.job_lines)
    for task in records.tasks.values():
        yield f"{GATEWAY}: {_describe_task(task)}"
        if task["late"]:
            yield (
                f"{GATEWAY}: {len(task['late'])} replies arrived after task {task['task_id']} "
                "had ended"
            )
    for _, case in sorted(records.turns.items()):
        verdict = [case["sentence"].removeprefix("Certain: ")]
        if split and "uncertain" in case:
            verdict = [case["certain"], f"unknown: {case['uncertain']}", f"do: {case['do']}"]
        yield from (f"{COWBOY}: {line}" for line in verdict)
        for stream, tail in (case["turn"] or {}).get("output", {}).items():
            yield from (f"{COWBOY}: {stream}: {printable(line)}" for line in tail.splitlines())
        if case.get("daemon"):
            yield f"{COWBOY}: its daemon is unreachable: {case['daemon']}"
    for wake in records.wakes.values():
        yield f"{TAMQ}: {WAKE_WORDS.get(wake['state'], wake['state'])}"


def _describe_task(task: Data) -> str:
    if is_unpublished(task):
        return "the agent's inbox does not have its message: nothing was executed"
    if any(one["kind"] == "message" for one in task["deliveries"]):
        return "the agent's inbox may have its message: that is not recorded yet"
    if task["state"] in ENDED_TASKS:
        return f"the task ended: {task['state']}"
    return f"the agent's inbox got its message; the task is {task['state']}"
