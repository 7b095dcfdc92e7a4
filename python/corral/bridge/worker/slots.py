"""Decide how many jobs a claim may take, and for which agents it may start new work.

`concurrency` is a number of slots. A task that waits for its agent has no lease, but it can start
without the bridge, so it keeps its slot:

| the job is | it counts against |
| --- | --- |
| leased | every agent |
| queued: sent to a busy agent, or to one that has been away for a few seconds | every agent |
| stalled: sent to an agent that is offline, or that is blocked by open questions | its own agent |
| waiting for a person: an answer, an operator, a terminal or its own conversation | nobody |

Only a first send needs a slot. Polls, answers and cancellations need just a lease, because the
tasks that have the slots may be waiting for them.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from corral.bridge.connection import Connection
from corral.bridge.ledger.queue.waits import SLOTS_SQL


@dataclass(frozen=True, slots=True)
class SlotUsage:
    """The slots that one agent's jobs have."""

    leased: int = 0
    queued: int = 0
    stalled: int = 0


@dataclass(frozen=True, slots=True)
class ClaimLimits:
    jobs_max: int  # so many fit, whichever agents they are for
    without_lease: list[str]  # agents whose leases fill their share
    without_slot: list[str]  # agents that must get no new work


async def read_usage(connection: Connection, paused: Collection[str]) -> dict[str, SlotUsage]:
    """An agent in `paused` rejects our credentials, so its tasks count as stalled."""
    usage = {}
    rows = await connection.fetch(f"WITH {SLOTS_SQL['slots']}\n{SLOTS_SQL['count']}")
    for ghost, leased, queued, stalled in rows:
        if ghost in paused:
            usage[ghost] = SlotUsage(leased=leased, stalled=queued + stalled)
        else:
            usage[ghost] = SlotUsage(leased=leased, queued=queued, stalled=stalled)
    return usage


def compute_limits(
    usage: Mapping[str, SlotUsage], agents: Collection[str], concurrency: int, share: int | None
) -> ClaimLimits:
    """`share` is the number of slots that one agent may have."""
    shared_free = concurrency - sum(used.leased + used.queued for used in usage.values())
    jobs_max = concurrency
    without_lease = []
    without_slot = []
    for ghost in {*agents, *usage}:
        used = usage.get(ghost, SlotUsage())
        free = shared_free - used.stalled
        if share is not None:
            free = min(free, share - used.leased - used.queued - used.stalled)
            if used.leased >= share:
                without_lease.append(ghost)
            else:
                jobs_max = min(jobs_max, share - used.leased)
        if free > 0:
            jobs_max = min(jobs_max, free)
        else:
            without_slot.append(ghost)
    return ClaimLimits(jobs_max, without_lease, without_slot)


async def list_blocked_jobs(connection: Connection, limits: ClaimLimits) -> list[str]:
    """Return the jobs that a worker could only release again."""
    agents = [ghost for ghost in limits.without_slot if ghost not in limits.without_lease]
    if not agents:
        return []
    return [job_id for (job_id,) in await connection.fetch(SLOTS_SQL["unsent"], agents)]
