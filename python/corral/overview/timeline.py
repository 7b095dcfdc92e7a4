"""Turn a message's records into the console's timeline, with its cause and next step. No I/O.

Every field is chosen here, so that nothing that an agent printed reaches the page.
"""

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from corral.local import hints
from corral.overview.chain import Chain, build_chain, describe_turn
from corral.overview.hops import Hop, format_ms
from corral.overview.tracing import COWBOY, Data, Records
from corral.programs import ENV_FILE

RUNBOOKS: Final = "docs/runbooks"
NOTICES_PAGE: Final = "docs/reference/bridge-notices.md"
ISSUES_PAGE: Final = "docs/reference/issues.md"
REPLIES: Final = frozenset({"completed", "input_required"})
INTERRUPTED: Final = frozenset({"interrupted", "poisoned", "held"})
RUNNER_STOPPED: Final = (
    "The run was interrupted before it had a result. This happens when cowboy's runner is killed "
    "or restarted, or when its host stops."
)


@dataclass(frozen=True)
class Advice:
    """`page` is a path in the manual."""

    text: str
    commands: tuple[str, ...] = ()
    page: str = ""


def build_timeline(
    any_id: str, records: Records, directories: Sequence[Path], message: Data | None = None
) -> dict[str, Any]:
    """The suggested commands start by loading the environment of `directories`.

    `message` is its row of `corral messages`. Only an issue task may come without `records`.
    """
    chain = build_chain(records) if records.anything else Chain((), None, (), "", 0)
    advice = _advise_on_issue(message, records, chain) or _advise(any_id, records, chain)
    sources = [
        shlex.join(("source", str(directory.absolute() / ENV_FILE))) for directory in directories
    ]
    commands = []
    for command in advice.commands:
        name, arguments = command.split(" ", 1)
        commands.append(f"{hints.program(name)} {arguments}")
    if commands:
        commands = sources + commands
    gap = None if _is_own_wake(records) else chain.gap
    if question := _describe_question(records):
        gap = question
    dismiss = None
    if message and message["attention"]:
        words = ["dismiss", message["id"]]
        for directory in directories:
            words += ["--dir", str(directory.absolute())]
        dismiss = f"{hints.program('corral')} {shlex.join(words)}"
    return {
        "id": any_id,
        "steps": [hop.as_dict() for hop in _list_steps(records, chain)],
        "gap": gap,
        "causes": list(_list_causes(records, gap)),
        "next": asdict(advice) | {"commands": commands},
        "dismiss": dismiss,
        "facts": [
            {"service": fact.service, "text": fact.text}
            for fact in chain.facts
            if not fact.is_output
        ],
        "unavailable": records.troubles,
    }


def _describe_question(records: Records) -> str | None:
    job = records.job or {}
    if job.get("state") != "awaiting_input":
        return None
    for control in job["controls"]:
        if control["kind"] == "continuation" and not control["terminal_at"]:
            return None  # the answer is on its way
    return f"the agent has asked a question, which only {job['sender']} can answer"


def identify_request(records: Records) -> tuple[str, int]:
    """Return the id and the time under which `corral messages` lists the message."""
    if records.job is not None:
        return records.job["job_id"], _parse_ms(records.job["created_at"])
    # The service nearest to the sender lists it, so take the first record that there is.
    for task in records.tasks.values():
        return task["task_id"], task["created_at_ms"]
    for _, turn in _list_turns(records):
        return turn["turn_id"], turn["received_at_ms"]
    for wake in records.wakes.values():
        return wake["message_id"], _parse_ms(wake["admitted_at"])
    return "", 1


def _parse_ms(time: str) -> int:
    return int(datetime.fromisoformat(time).timestamp() * 1000)


def _is_own_wake(records: Records) -> bool:
    """Whether this is a TAMQ message that cowboy did not send, and that so has no turn."""
    return bool(records.wakes) and all(
        wake["client_id"] != COWBOY for wake in records.wakes.values()
    )


def _list_turns(records: Records) -> list[tuple[Data, Data]]:
    return [(case, case["turn"]) for _, case in sorted(records.turns.items()) if case["turn"]]


def _list_steps(records: Records, chain: Chain) -> Iterator[Hop]:
    """The trace's hops, and the agent's run between each turn and what follows it."""
    turns = {turn["turn_id"]: (case, turn) for case, turn in _list_turns(records)}
    for hop in chain.hops:
        if hop.kind == "reply":
            yield replace(hop, state="")  # that is the job's state
        elif hop.kind != "transaction":
            yield hop
        if hop.kind != "turn":
            continue
        case, turn = turns[hop.id]
        if turn["started_at_ms"]:
            yield Hop("run", case["agent"], id="", at=format_ms(turn["started_at_ms"]))
        if turn["starts"] and turn["terminal_at_ms"]:
            outcome = turn["outcome"]
            if turn["detail"]:
                outcome += f" ({turn['detail']})"
            yield Hop(
                "end", case["agent"], id="", state=outcome, at=format_ms(turn["terminal_at_ms"])
            )


def _list_causes(records: Records, gap: str | None) -> Iterator[str]:
    """Say why the message is in its state, starting with what its sender was told."""
    job = records.job or {}
    if _is_stopped(job):
        yield records.job_notice
        if not gap:
            return
    elif job.get("cause"):
        yield job["cause"]
        if job["reason"] == "run_failed":
            return
    elif records.job_notice:
        yield records.job_notice
    if job.get("error_code") and job.get("reason") != "answered":
        yield f"The bridge recorded the error {job['error_code']}."
    if turns := _list_turns(records):
        case, turn = turns[-1]
        if turn["state"] == "held" or turn["outcome"] not in {None, *REPLIES}:
            text = case["certain"].partition("; ")[0]
            if turn["outcome"] in INTERRUPTED:
                yield RUNNER_STOPPED
            else:
                yield _to_sentence(f"{text} ({turn['detail']})" if turn["detail"] else text)
            return
    if _is_own_wake(records):
        for wake in records.wakes.values():
            reason = wake["waiting_reason"] or wake["last_failure_reason"]
            yield f"TAMQ's state is {wake['state']}" + (f": {reason}." if reason else ".")
    if gap:
        yield _to_sentence(gap)


def _to_sentence(text: str) -> str:
    starts_with_program = text.startswith((COWBOY, "a2a-", "corral", "tamq"))
    if not starts_with_program:
        text = text[0].upper() + text[1:]
    return f"{text}."


def _is_stopped(job: Data) -> bool:
    return bool(job.get("canceled_by")) and job["reason"] in {"canceled", "task_canceled"}


def _advise_on_issue(message: Data | None, records: Records, chain: Chain) -> Advice | None:
    """Return None if this is no issue task, or if its job is in transit or has failed."""
    issue = message["issue"] if message else None
    if not (message and issue) or chain.gap:
        return None
    if records.job and message["state"] in {"failed", "unknown", "held"}:
        return None
    if issue["remedy"]:
        return Advice(f"{issue['remedy']} The task then starts by itself.", page=ISSUES_PAGE)
    if not issue["is_current"] or issue["section"] in {"finished", "no_change"}:
        return Advice("Nothing: the task has ended.")
    if issue["section"] in {"ready", "unchecked"}:
        return Advice("Review its pull request.")
    details = f"In the room, !issues {issue['number']} has the details."
    if issue["section"] == "needs_you":
        return Advice(f"It is up to {message['sender']}. {details}", page=ISSUES_PAGE)
    return Advice(f"Nothing for now. {details}")


def _advise(any_id: str, records: Records, chain: Chain) -> Advice:
    job = records.job or {}
    turns = _list_turns(records)
    trace = shlex.join(("corral", "trace", any_id))
    for case, turn in turns:
        if turn["state"] == "held" and not turn["released"]:
            words = f"{case['agent']} {turn['turn_id']}"
            return Advice(
                "Check what the interrupted run did. Then run it again, or end it.",
                (f"cowboy turns release {words}", f"cowboy turns abandon {words}"),
                f"{RUNBOOKS}/cowboy.md#a-turn-is-held",
            )
    if job.get("resolved_at"):
        return Advice("Nothing: an operator has resolved it.")
    if job.get("state") in {"ambiguous", "dead"}:
        return Advice(
            "Check what the agent did, and tell the sender.",
            (trace,),
            f"{RUNBOOKS}/bridge.md#a-job-is-unresolved",
        )
    if _is_own_wake(records):
        return _advise_on_wake(any_id, records.wakes[any_id])
    if job.get("state") == "awaiting_input":
        return Advice(f"Wait for the answer of {job['sender']}, or cancel it.", (_cancel(job),))
    if not chain.gap:
        return _advise_on_end(trace, records)
    last_turn = turns[-1][1] if turns else {}
    # Without a task, only the outbox's reader comes after a turn that has ended.
    if records.tasks or not last_turn or not last_turn["terminal_at_ms"]:
        text = "If it does not move, find out why. Do not resend it: the agent could run twice."
        commands = [trace]
        if job and not job["terminal_at"]:
            commands.append(_cancel(job))
        return Advice(text, tuple(commands), f"{RUNBOOKS}/missing-reply.md")
    if last_turn["outcome"] in REPLIES:
        return Advice("Start or check the program that reads the outbox.", (chain.todo,))
    return _advise_on_end(trace, records)


def _cancel(job: Data) -> str:
    return f"a2a-bridge cancel {job['job_id']}"


def _advise_on_end(trace: str, records: Records) -> Advice:
    if turns := _list_turns(records):
        case, turn = turns[-1]
        if turn["outcome"] not in {*REPLIES, "cancelled"}:
            text = "Read what the agent printed. " if turn.get("output") else ""
            if case["check"]:
                text += "Check for side effects before it is sent again."
            text = text or _to_sentence(describe_turn(records, case).todo)
            return Advice(text, (trace,), f"{RUNBOOKS}/missing-reply.md")
    if records.job_notice and not _is_stopped(records.job or {}):
        reason = (records.job or {})["reason"]
        return Advice(f"The manual lists the action for {reason}.", (trace,), NOTICES_PAGE)
    if any(task["state"] == "failed" for task in records.tasks.values()):
        return Advice("Read the agent's log.", (trace,), f"{RUNBOOKS}/missing-reply.md")
    return Advice("Nothing: the request has ended.")


def _advise_on_wake(message_id: str, wake: Data) -> Advice:
    page = "docs/how-to/tamq-sessions.md"
    if wake["state"] == "failed":
        return Advice("Fix the session, then queue it again.", (f"tamq retry {message_id}",), page)
    if not wake["terminal"]:
        return Advice("If it does not move, check its session.", ("tamq doctor",), page)
    return Advice("Nothing: it was delivered.")
