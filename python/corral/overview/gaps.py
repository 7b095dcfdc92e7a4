"""Find where a message stopped, and suggest the next step. No I/O.

The gap is the step after the last recorded hop. Unknown outcomes are reported as unknown: a
prepared call may have arrived, and an unrecorded reply may be in the room.
"""

from typing import Final

from corral.bridge.ledger.operators.explanations import (
    describe_next_step,
    describe_retry,
    is_behind_failure,
)
from corral.overview.hops import AS_SAID, Hop
from corral.overview.tracing import BRIDGE, COWBOY, GATEWAY, TAMQ, Data, Records, daemon_key

ENDED_TASKS: Final = frozenset({"completed", "failed", "canceled", "rejected"})
ENDED_TURNS: Final = frozenset({"done", "dead", "cancelled", "empty"})
WAITS_FOR_READER: Final = frozenset({"no_reader", "unread", "read"})

Gap = tuple[str, str]  # the missing step, and the suggested action


def find_gap(records: Records, last: Hop) -> tuple[str | None, str]:
    """Return the step missing after the last hop (None if there is none) and the next action."""
    job = records.job
    if job is not None and (retry := describe_retry(job)):
        fact, advice = retry
        return (fact if job.get("waiting_retry") else None), advice
    if job is not None and is_behind_failure(job):
        advice = f"do not send it again; see corral trace {job['queued_behind']}"
        return "it waits for the retry of an earlier request", advice
    if job is not None and job.get("terminal_at"):
        reason = job.get("reason")
        code = job.get("error_code")
        if last.kind == "reply" or reason == "nothing_to_report" or code == "already_notified":
            return _open_turn_gap(records) or (None, "")
        notice = "has no notice yet" if job.get("notice_pending") else "got no notice"
        return f"the job ended, and the room {notice}", _explain_job(job)
    step = _agent_side_gap(records, last)
    if step is not None:
        return step
    if job is not None:
        if last.kind in {"message", "task"}:
            unreachable = _unreachable_gap(records, GATEWAY)
            if unreachable is not None:
                return unreachable
        return _describe_bridge_step(job, last), f"{_explain_job(job)}; a2a-bridge doctor"
    return _unread_reply_gap(records, last) or (None, "")


def _open_turn_gap(records: Records) -> Gap | None:
    """Find a turn that is still open although its job has ended."""
    for entry, case in sorted(records.turns.items()):
        turn = case["turn"]
        if turn is not None and turn["state"] not in ENDED_TURNS:
            reason = f"the job has ended, but its turn is still {turn['state']}"
            return reason, f"cowboy explain {case['agent']} {entry}"
    return None


def _unread_reply_gap(records: Records, last: Hop) -> Gap | None:
    """For a message without a job on this host, check whether its reply was fetched."""
    task = _newest_task(records)
    if task is not None:
        if BRIDGE in records.troubles:
            return f"{BRIDGE} is unreachable: {records.troubles[BRIDGE]}", "corral doctor"
        if task["read_at_ms"] is None:
            reason = f"its client {task['client']} has not fetched the result"
            return reason, f"corral-gateway tasks {task['task_id']}"
        return None
    for case in records.turns.values():
        for reply in case["redis"]["outbox"]:
            if reply["outbox_id"] == last.id and reply["delivery"] in WAITS_FOR_READER:
                reason = f"no reader has acknowledged the reply in the outbox: {reply['delivery']}"
                return reason, f"cowboy status {case['agent']}"
    return None


def _explain_job(job: Data) -> str:
    return f"a2a-bridge jobs explain {job['job_id']}"


def _describe_bridge_step(job: Data, last: Hop) -> str:
    """Describe the bridge's remaining step once the agent has done its part."""
    if last.kind == "reply":
        return "the reply is posted, but its job has not ended"
    if last.service == AS_SAID:
        return "the task is with an agent outside this host's gateway"
    is_overtaken = job["state"] == "a2a_prepared" and last.kind != "message"  # by a later hop
    if not is_overtaken:
        step = describe_next_step(job)
        if step:
            return step
    return f"the bridge has not recorded the task's result: its job is {job['state']}"


def _agent_side_gap(records: Records, last: Hop) -> Gap | None:
    """Return the missing step between the job and its task's result, if the records show one."""
    job = records.job
    if last.kind == "job" and job is not None and job.get("origin") == "late":
        return None
    if last.kind in {"event", "transaction", "job"} and job is not None:
        reason = "the agent was not called yet: nothing was executed"
        return reason, f"{_explain_job(job)}; a2a-bridge doctor"
    if last.kind in {"message", "task"}:
        return _after_task(records)
    # A held turn has sent a notice, which leaves its task as it is.
    held = any(case["turn"] and case["turn"]["state"] == "held" for case in records.turns.values())
    if last.kind in {"entry", "turn", "wake"} or (held and last.kind == "answer"):
        return _after_entry(records)
    newest = _newest_task(records)
    if last.kind == "answer" and newest is not None and not _is_settled(newest):
        return (
            f"the gateway has not applied the reply to its task: it is {newest['state']}",
            f"corral-gateway doctor; corral-gateway tasks {newest['task_id']}",
        )
    return None


def _after_task(records: Records) -> Gap | None:
    task = _newest_task(records)
    if task is None:
        return None  # an external agent: only its own host can trace it
    if _is_settled(task):
        return None
    command = f"corral-gateway tasks {task['task_id']}"
    if is_unpublished(task):
        return (
            "the agent's inbox does not have it yet: nothing was executed",
            f"{command}; corral-gateway doctor",
        )
    unreachable = _unreachable_gap(records, COWBOY, task["agent"])
    if unreachable is not None:
        return unreachable
    if any(delivery["kind"] == "message" for delivery in task["deliveries"]):
        return (
            "the agent's inbox may have it: that is not recorded, and no turn of it is known",
            f"{command}; corral-gateway doctor",
        )
    return (
        "the entry reached the inbox, but is not in the ledger",
        f"cowboy doctor {task['agent']}",
    )


def is_unpublished(task: Data) -> bool:
    """Whether the task's newest message is certainly not in the agent's inbox."""
    return any(
        delivery["kind"] == "message" and not delivery["taken"] for delivery in task["deliveries"]
    )


def _after_entry(records: Records) -> Gap | None:
    if not records.turns:  # only a wake was found
        return _unreachable_gap(records, COWBOY) or (
            "its turn is not in the ledger",
            "cowboy doctor",
        )
    entry, case = max(records.turns.items())
    turn = case["turn"]
    agent = case["agent"]
    if turn is not None and turn["state"] in ENDED_TURNS:
        return None
    command = f"cowboy explain {agent} {entry}"
    if turn is None:
        return _unreachable_gap(records, COWBOY, agent) or (
            "no turn yet",
            case.get("do") or command,
        )
    source = ".".join(turn["turn_id"].split(".")[:2])  # AGENT.SOURCE
    if turn["state"] == "dispatched" and source in records.wakers:
        return _after_wake(records, turn, agent)
    return f"its turn is {turn['state']}", case.get("do") or command


def _after_wake(records: Records, turn: Data, agent: str) -> Gap:
    """Find the gap of a turn that a live session handles."""
    wakes = [
        wake for wake in records.wakes.values() if wake.get("correlation_id") == turn["turn_id"]
    ]
    if not wakes:
        waits = "its session was not woken: TAMQ has no wake for it"
        return _unreachable_gap(records, TAMQ) or (waits, f"cowboy doctor {agent}; tamq doctor")
    newest = max(wakes, key=lambda wake: str(wake["admitted_at"]))
    if newest["state"] == "pending":
        reason = newest.get("waiting_reason") or "next in the queue"
        return f"the wake is not delivered yet: {reason}", f"tamq message {newest['message_id']}"
    command = f"cowboy explain {agent} {turn['turn_id']}"
    return f"the session has it ({newest['state']}), and has not replied", command


def _unreachable_gap(records: Records, service: str, agent: str = "") -> Gap | None:
    """Return a gap if the service is unreachable or not configured on this host."""
    reason = records.troubles.get(daemon_key(agent) if agent else service)
    if reason is not None:
        return f"{service} is unreachable: {reason}", "corral doctor"
    if service not in records.here:
        return f"{service} is not configured here", f"run this on the host of {service}"
    return None


def _newest_task(records: Records) -> Data | None:
    return max(records.tasks.values(), key=lambda task: int(task["created_at_ms"]), default=None)


def _is_settled(task: Data) -> bool:
    return task["state"] in ENDED_TASKS or task["state"] == "input-required"
