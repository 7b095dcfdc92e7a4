"""Turn the services' status and doctor output into one table. No I/O.

Each line has a subject, a level (`ok`, `warn`, `bad`), its backlog and a suggested action.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from corral.core.diagnosis.health import TRANSCRIBER_FAILED
from corral.programs import Answer

Level = Literal["ok", "warn", "bad"]
LEVELS: Final[Mapping[str, Level]] = {
    "ok": "ok",
    "absent": "ok",
    "warning": "warn",
}
Data = Mapping[str, Any]


@dataclass(frozen=True)
class Line:
    """`what` is the subject within `service`, `text` its state, and `hint` the next step."""

    service: str
    what: str
    level: Level
    text: str
    hint: str = ""
    code: str = field(default="", compare=False)  # of a check of the host; see `fault_kinds`

    def as_dict(self) -> dict[str, str]:
        return {
            "service": self.service,
            "what": self.what,
            "level": self.level,
            "text": self.text,
            "hint": self.hint,
        }


def lines_of(service: str, answers: Sequence[Answer]) -> list[Line]:
    """Format one service's responses as table lines."""
    troubles = list(dict.fromkeys(answer.trouble for answer in answers if answer.data is None))
    lines = [Line(service, "service", "bad", error, "", "no_response") for error in troubles]
    responses = {answer.key: answer.data for answer in answers if answer.data is not None}
    if "agents" in responses:
        lines += format_cowboy(responses["agents"])
    if "status" in responses:
        lines += format_status(service, responses["status"])
    if "doctor" in responses:
        lines += format_checks(service, responses["doctor"])
    return lines


def format_cowboy(data: Data) -> Iterator[Line]:
    """`cowboy status`: a line for each source, and for an agent that does not respond."""
    for agent in data["agents"]:
        name = agent["agent"]
        if error := agent.get("error"):
            yield Line("cowboy", name, "bad", error["message"], error.get("hint") or "")
        streams = {stream["source"]: stream for stream in agent.get("redis") or ()}
        for source in agent["sources"]:
            yield _format_source(name, source, streams.get(source["source"]))
        for fault in agent.get("daemon", {}).get("faults", ()):
            yield Line("cowboy", f"{name}: {fault['check']}", "bad", fault["text"], fault["hint"])
        for warning in agent.get("daemon", {}).get("warnings", ()):
            if warning["code"] == TRANSCRIBER_FAILED:
                what = f"{name}: {warning['check']}"
                yield Line("cowboy", what, "warn", warning["text"], warning["hint"])


def _format_source(agent: str, source: Data, stream: Data | None) -> Line:
    waits = [f"{source['open']} open"]
    if stream is not None:
        waits.append(f"{stream['inbox']['lag']} unread")
        unseen = sum(reader["lag"] or 0 for reader in stream["outbox"]["readers"].values())
        waits.append(f"{unseen} replies unread")
        if stream["dead"]:
            waits.append(f"{stream['dead']} dead")
    if held := source["turns"].get("held", 0):
        waits.append(f"{held} held")
    if oldest := source.get("oldest_unanswered"):
        waits.append(f"the oldest for {oldest['age_s']:.0f} s ({oldest['turn_id']})")
    level: Level = "ok"
    if not source["healthy"]:
        level = "bad"
    elif held:
        level = "warn"
    text = f"{source['state']}: {', '.join(waits)}"
    return Line("cowboy", f"{agent}/{source['source']}", level, text, source.get("reason") or "")


def format_status(service: str, data: Data) -> Iterator[Line]:
    """Format the `status` of the bridge, the gateway or TAMQ."""
    if "checks" in data:
        yield from format_checks(service, data)
    yield from map(_format_session, data.get("endpoints", ()))
    if "messages" in data:
        yield _format_message_counts(data["messages"])
    if "jobs" in data:
        yield _format_job_counts(data["jobs"])  # one of its checks has the next step
    if "tasks" in data:
        yield Line(service, "tasks", "ok", _list_counts(data["tasks"]))


def _format_session(session: Data) -> Line:
    repos = ",".join(session["repos"])
    text = f"live, {session['ready']}"
    if not session.get("overdue"):
        return Line("tamq", repos, "ok", text)
    text += f" ({session['ready_reason']}); a wake is deferred for {session['deferred_s']} s"
    return Line("tamq", repos, "warn", text, f"tamq screen {session['endpoint_id']}")


def _format_message_counts(counts: Mapping[str, int]) -> Line:
    text = ", ".join(f"{count} {state.replace('_', ' ')}" for state, count in counts.items())
    if counts.get("failed"):
        return Line("tamq", "messages", "warn", text, "tamq history --state failed")
    return Line("tamq", "messages", "ok", text)


def _format_job_counts(counts: Mapping[str, int]) -> Line:
    level: Level = "warn" if counts.get("ambiguous") or counts.get("dead") else "ok"
    return Line("a2a-bridge", "jobs", level, _list_counts(counts))


def _list_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{n} {state}" for state, n in sorted(counts.items())) or "none is open"


def format_checks(service: str, data: Data) -> Iterator[Line]:
    """Format a doctor's findings, naming each agent if there are several."""
    for agent in data.get("agents", [data]):
        prefix = f"{agent['agent']}: " if "agent" in agent else ""
        for check in agent["checks"]:
            hint = check.get("hint") or check.get("fix") or ""
            yield Line(service, prefix + check["check"], level_of(check), check["text"], hint)


def level_of(check: Data) -> Level:
    """Map a check's result to a level. A check that could not run is not `ok`."""
    if "ok" in check and "level" not in check:
        return "ok" if check["ok"] else "bad"
    return LEVELS.get(str(check.get("level", check.get("result"))), "bad")
