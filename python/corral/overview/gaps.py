"""Find where a message stopped, and suggest the next step. No I/O.

The gap is the step after the last recorded hop. Unknown outcomes are reported as unknown: a
prepared call may have arrived, and an unrecorded reply may be in the room.
"""

from typing import Final

from corral.overview.hops import AS_SAID, Hop
from corral.overview.tracing import BRIDGE, COWBOY, GATEWAY, TAMQ, Data, Found, whose

ENDED_TASKS: Final = frozenset({"completed", "failed", "canceled", "rejected"})
OVER_TURNS: Final = frozenset({"done", "dead", "cancelled", "empty"})
WAITS_FOR_READER: Final = frozenset({"no_reader", "unread", "read"})

Gap = tuple[str, str]  # the missing step, and the suggested action


def after(found: Found, last: Hop) -> tuple[str | None, str]:
    """Return the step missing after the last hop (None if there is none) and the next action."""
    job = found.job
    if job is not None and job.get("terminal_at"):
        if last.kind == "reply":
            return _still(found) or (None, "")
        told = "has no notice yet" if job.get("notice_pending") else "got no notice"
        return f"the job ended, and the room {told}", _explain_job(job)
    step = _step(found, last)
    if step is not None:
        return step
    if job is not None:
        silent = _silent(found, GATEWAY) if last.kind in {"message", "task"} else None
        return silent or (_at_bridge(job, last), f"{_explain_job(job)}; a2a-bridge doctor")
    return _unseen(found, last) or (None, "")


def _still(found: Found) -> Gap | None:
    """Find a turn that is still open although its job has ended."""
    for entry, case in sorted(found.turns.items()):
        turn = case["turn"]
        if turn is not None and turn["state"] not in OVER_TURNS:
            why = f"the job has ended, but its turn is still {turn['state']}"
            return why, f"cowboy explain {case['agent']} {entry}"
    return None


def _unseen(found: Found, last: Hop) -> Gap | None:
    """For a message without a job on this host, check whether its reply was fetched."""
    task = _newest_task(found)
    if task is not None:
        if BRIDGE in found.troubles:
            return f"{BRIDGE} is unreachable: {found.troubles[BRIDGE]}", "corral doctor"
        if task["read_at_ms"] is None:
            why = f"its client {task['client']} has not fetched the result"
            return why, f"corral-gateway tasks {task['task_id']}"
        return None
    for case in found.turns.values():
        for one in case["redis"]["outbox"]:
            if one["outbox_id"] == last.id and one["delivery"] in WAITS_FOR_READER:
                why = f"no reader has acknowledged the reply in the outbox: {one['delivery']}"
                return why, f"cowboy status {case['agent']}"
    return None


def _explain_job(job: Data) -> str:
    return f"a2a-bridge jobs explain {job['job_id']}"


def _at_bridge(job: Data, last: Hop) -> str:
    """Describe the bridge's remaining step once the agent has done its part."""
    if last.kind == "reply":
        return "the reply is posted, but its job has not ended"
    if last.service == AS_SAID:
        return "the task is with an agent outside this host's gateway"
    match job["state"]:
        case "reply_pending":
            return "the reply is stored, but not recorded as posted: the room may have it"
        case "awaiting_input":
            return _asked(job)
        case "a2a_prepared" if last.kind == "message":
            if job["attempts"] == job["never_left"]:
                return "the request was not sent: nothing was executed"
            return "a call to the agent was prepared: its outcome is unknown"
    return f"the bridge has not recorded the task's result: its job is {job['state']}"


def _asked(job: Data) -> str:
    """Describe a job that waits for the sender's answer."""
    kind, open_ = "continuation", ("pending", "prepared")
    states = [one["state"] for one in job["controls"] if one["kind"] == kind]
    match [state for state in states if state in open_]:
        case []:
            return "the agent's question is waiting for an answer"
        case ["pending", *_]:
            return "the sender's answer is recorded, and was not passed on yet"
    return "the sender's answer may have been passed on: that is not recorded"


def _step(found: Found, last: Hop) -> Gap | None:
    job = found.job
    if last.kind in {"event", "transaction", "job"} and job is not None:
        why = "the agent was not called yet: nothing was executed"
        return why, f"{_explain_job(job)}; a2a-bridge doctor"
    if last.kind in {"message", "task"}:
        return _after_task(found)
    if last.kind in {"entry", "turn", "wake"}:
        return _after_entry(found)
    newest = _newest_task(found)
    if last.kind == "answer" and newest is not None and not _rests(newest):
        return (
            f"the gateway has not applied the reply to its task: it is {newest['state']}",
            f"corral-gateway doctor; corral-gateway tasks {newest['task_id']}",
        )
    return None


def _after_task(found: Found) -> Gap | None:
    task = _newest_task(found)
    if task is None:
        return None  # an external agent: only its own host can trace it
    if _rests(task):
        return None
    ask = f"corral-gateway tasks {task['task_id']}"
    if untaken(task):
        return (
            "the agent's inbox does not have it yet: nothing was executed",
            f"{ask}; corral-gateway doctor",
        )
    silent = _silent(found, COWBOY, task["agent"])
    if silent is not None:
        return silent
    if any(one["kind"] == "message" for one in task["deliveries"]):
        return (
            "the agent's inbox may have it: that is not recorded, and no turn of it is known",
            f"{ask}; corral-gateway doctor",
        )
    return (
        "the entry reached the inbox, but is not in the ledger",
        f"cowboy doctor {task['agent']}",
    )


def untaken(task: Data) -> bool:
    """Whether the task's newest message is certainly not in the agent's inbox."""
    return any(one["kind"] == "message" and not one["taken"] for one in task["deliveries"])


def _after_entry(found: Found) -> Gap | None:
    if not found.turns:  # only a wake was found
        return _silent(found, COWBOY) or ("its turn is not in the ledger", "cowboy doctor")
    entry, case = max(found.turns.items())
    turn, agent = case["turn"], case["agent"]
    if turn is not None and turn["state"] in OVER_TURNS:
        return None
    ask = f"cowboy explain {agent} {entry}"
    if turn is None:
        return _silent(found, COWBOY, agent) or ("no turn yet", case.get("do") or ask)
    woken = ".".join(turn["turn_id"].split(".")[:2]) in found.wakers
    if turn["state"] == "dispatched" and woken:
        return _after_wake(found, turn, agent)
    return f"its turn is {turn['state']}", case.get("do") or ask


def _after_wake(found: Found, turn: Data, agent: str) -> Gap:
    """Find the gap of a turn that a live session handles."""
    wakes = [w for w in found.wakes.values() if w.get("correlation_id") == turn["turn_id"]]
    if not wakes:
        waits = "its session was not woken: TAMQ has no wake for it"
        return _silent(found, TAMQ) or (waits, f"cowboy doctor {agent}; tamq doctor")
    newest = max(wakes, key=lambda one: str(one["admitted_at"]))
    if newest["state"] == "pending":
        why = newest.get("waiting_reason") or "next in the queue"
        return f"the wake is not delivered yet: {why}", f"tamq message {newest['message_id']}"
    ask = f"cowboy explain {agent} {turn['turn_id']}"
    return f"the session has it ({newest['state']}), and has not replied", ask


def _silent(found: Found, service: str, agent: str = "") -> Gap | None:
    """Return a gap if the service is unreachable or not configured on this host."""
    why = found.troubles.get(whose(agent) if agent else service)
    if why is not None:
        return f"{service} is unreachable: {why}", "corral doctor"
    if service not in found.here:
        return f"{service} is not configured here", f"run this on the host of {service}"
    return None


def _newest_task(found: Found) -> Data | None:
    return max(found.tasks.values(), key=lambda one: int(one["created_at_ms"]), default=None)


def _rests(task: Data) -> bool:
    return task["state"] in ENDED_TASKS or task["state"] == "input-required"
