"""`corral trace` finds the whole chain from any id of a message, and names any gap.

The programs are stubs that know one message. tests/contract/local/test_trace.py uses the real ones.
"""

import asyncio
import json
import os
import stat
from pathlib import Path
from shlex import quote
from typing import Any

import pytest

from corral.core.errors import UsageError
from corral.cowboy.explain import rules
from corral.overview import ANSWER_S, chain, tracing
from corral.overview.chain import Chain
from corral.overview.readers import Readers
from corral.programs import PROGRAMS, Question

ENTRY, OUTBOX = "1732935482123-0", "1732935489000-0"
TURN = f"scout.a2a.1.{ENTRY}"
TASK, KEY, WAKE = "t" * 32, "k" * 32, "7-0123456789abcdef0123456789abcdef"
IDS = ["$event", "4", "$reply", "job-1", "m-1", TASK, KEY, ENTRY, TURN, WAKE, OUTBOX]

JOB: dict[str, Any] = {
    "job_id": "job-1", "event_id": "$event", "txn_id": "4", "a2a_message_id": "m-1", "attempts": 1,
    "never_left": 0, "task_id": TASK, "state": "delivered", "reason": "completed",
    "created_at": "2026-01-01T00:00:00+00:00", "prepared_at": "2026-01-01T00:00:01+00:00",
    "terminal_at": "2026-01-01T00:00:09+00:00", "primary_event_id": "$reply",
    "edit_event_id": None, "notice_event_id": None, "controls": [],
}  # fmt: skip
THE_TASK: dict[str, Any] = {
    "task_id": TASK, "agent": "scout", "client": "bridge", "context_id": "c-1",
    "state": "completed", "created_at_ms": 1_767_225_602_000, "late": [], "deliveries": [],
    "read_at_ms": 1_767_225_608_000,
    "messages": [{"role": "user", "message_id": "m-1", "entry_key": KEY}],
}  # fmt: skip
THE_TURN: dict[str, Any] = {
    "turn_id": TURN, "state": "done", "outcome": "completed", "starts": 1, "thread": TASK,
    "received_at_ms": 1_767_225_603_000, "started_at_ms": 1_767_225_603_000, "outbox_id": OUTBOX,
}  # fmt: skip
CASE: dict[str, Any] = {
    "source": "a2a", "entry": ENTRY, "verdict": "answered", "sentence": "It was answered.",
    "certain": "", "uncertain": "", "do": "", "turn": THE_TURN, "notes": [],
    "redis": {"in_stream": True, "outbox": [
        {"outbox_id": OUTBOX, "outcome": "completed", "slot": "reply", "delivery": "acknowledged"},
    ]},
}  # fmt: skip
THE_WAKE: dict[str, Any] = {
    "message_id": WAKE, "client_id": "cowboy", "correlation_id": TURN, "state": "acknowledged",
    "attempts_total": 2, "admitted_at": "2026-01-01T00:00:04.000+00:00", "waiting_reason": None,
}  # fmt: skip

PROGRAM = """#!/bin/sh
answer() {{
case "$1" in
{cases}
*) response={unknown} ;;
esac
printf '%s\\n' "$response"
}}
if test "$1" = query; then while read -r line; do answer "$line"; done; exit; fi
words=
for word; do test "$word" = --json || words="$words, \\"$word\\""; done
answer "[${{words#, }}]"
"""


def render_program(known: dict[str, Any]) -> str:
    """Return a shell script that answers one command, or one on each line."""
    cases = [
        f"{quote(json.dumps(words.split()))}) response={quote(json.dumps(response))} ;;"
        for words, response in known.items()
        if response is not None
    ]
    unknown = {"ok": False, "error": {"code": known["unknown"], "message": "no such id"}}
    return PROGRAM.format(cases="\n".join(cases), unknown=quote(json.dumps(unknown)))


class Host:
    """The four programs, as far as one message goes; a test takes away what is not there yet."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.job: dict[str, Any] | None = dict(JOB)
        self.task: dict[str, Any] | None = dict(THE_TASK)
        self.case: dict[str, Any] | None = dict(CASE)
        self.wake: dict[str, Any] | None = dict(THE_WAKE)
        self.woken = True
        self.away: set[str] = set()
        self.more: dict[str, dict[str, Any]] = {}  # further answers, by program

    def tables(self) -> dict[str, dict[str, Any]]:
        of_job = ["$event", "4", "$reply", "job-1", "m-1", TASK]
        of_turn = [KEY, ENTRY, TURN, OUTBOX]
        bridge = {f"jobs show {one}": self.job for one in of_job}
        lines = {"job_id": "job-1", "lines": ["Job job-1: delivered."]}
        bridge["jobs explain job-1"] = lines if self.job else None
        task = {"tasks": [self.task]} if self.task else None
        told = {"explanations": [self.case] if self.case else []}
        wakes = {"messages": [self.wake] if self.wake else [], "cursor": None}
        return {
            "a2a-bridge": {**bridge, "unknown": "not_found"},
            "corral-gateway": {**{f"tasks {one}": task for one in (TASK, "m-1")},
                               "unknown": "no_such_task"},
            "cowboy": {**{f"explain scout {one}": told for one in of_turn}, "unknown": "usage"},
            "tamq": {f"message {WAKE}": self.wake, "unknown": "not_found",
                     f"history --client cowboy --correlation {TURN}": wakes},
        }  # fmt: skip

    async def trace(self, any_id: str) -> Chain:
        bin_ = self.folder / "bin"
        bin_.mkdir(exist_ok=True)
        for name, table in self.tables().items():
            program = bin_ / name
            text = render_program(table | self.more.get(name, {}))
            program.write_text("#!/bin/false\n" if name in self.away else text, encoding="utf-8")
            program.chmod(stat.S_IRWXU)
        config = self.folder / "etc" / "scout"
        config.mkdir(parents=True, exist_ok=True)
        runner = {"kind": "tamq" if self.woken else "exec"}
        sources = {"sources": {"a2a": {"runner": runner}}}
        (config / "sources.json").write_text(json.dumps(sources), encoding="utf-8")
        variables = {
            "PATH": f"{bin_}{os.pathsep}{os.environ['PATH']}",
            "COWBOY_CONFIG_DIR": str(config.parent),
        }
        async with Readers(PROGRAMS, variables, ANSWER_S) as readers:
            return chain.build_chain(await tracing.collect_records(any_id, readers))


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


WHOLE = [
    ("event", "$event"), ("transaction", "4"), ("job", "job-1"), ("message", "m-1"),
    ("task", TASK), ("entry", ENTRY), ("turn", TURN), ("wake", WAKE), ("answer", OUTBOX),
    ("reply", "$reply"),
]  # fmt: skip


@pytest.mark.suite("ci")
@pytest.mark.parametrize("any_id", IDS)
async def test_each_id_leads_to_the_whole_chain(host: Host, any_id: str) -> None:
    found = await host.trace(any_id)
    assert [(hop.kind, hop.id) for hop in found.hops] == WHOLE
    assert (found.gap, found.todo, found.starts) == (None, "", 1)
    assert found.as_dict(any_id)["complete"] is True
    assert "cowboy: It was answered." in found.as_dict("")["certain"]
    assert list(found.lines())[-1] == "next: nothing is in transit; see the outcome above"


async def test_the_output_of_a_failed_run_is_shown_escaped(host):
    host.case = {**CASE, "turn": {**CASE["turn"], "output": {"stderr": "one\n\x1b[2Jtwo\n"}}}
    found = await host.trace(TURN)
    assert {"cowboy: stderr: one", "cowboy: stderr: \\x1b[2Jtwo"} <= set(
        found.as_dict("")["certain"]
    )


async def test_the_facts_are_printed_under_their_service(host):
    verdict = {"certain": "it failed", "uncertain": "its effects", "do": "check them"}
    output = {"stderr": "a; not certain: b; do: c."}
    host.case = {**CASE, **verdict, "turn": {**CASE["turn"], "output": output}}
    text = "\n".join((await host.trace(TURN)).lines())
    assert (
        "\ncowboy:\n  it failed\n  unknown: its effects\n  do: check them\n"
        "  stderr: a; not certain: b; do: c.\n"
    ) in text


@pytest.mark.parametrize("outcome", ["exit_nonzero", "interrupted", "start_failed"])
async def test_resubmit_is_advised_only_where_its_reply_reaches_the_sender(host, outcome):
    turn = {**THE_TURN, "outcome": outcome}
    advice = rules._explain_ended(turn, rules.Seen()).todo
    host.case = {**CASE, "certain": "it failed", "uncertain": "x", "do": advice, "turn": turn}
    for host.job in (JOB, None):
        text = "\n".join((await host.trace(TURN)).lines())
        assert "resubmit" not in text
        assert f"do: {advice[:20]}" in text
        assert "have the request sent again" in text
    host.task = None
    assert f"do: {advice}" in "\n".join((await host.trace(TURN)).lines())


async def test_a_reply_that_the_bridge_posted_is_not_called_uncertain(host):
    doubt = {"uncertain": "whether it reached the sender", "do": "check the destination"}
    host.case = {**CASE, "certain": "the agent replied", **doubt}
    host.job = {**JOB, "reason": "answered"}
    assert "cowboy: the agent replied" in (await host.trace(TURN)).as_dict("")["certain"]
    for host.job in (OPEN_JOB, {**JOB, "reason": "cancelled"}, None):
        assert "  do: check the destination" in (await host.trace(TURN)).lines()


async def test_unknown_id_is_refused(host: Host) -> None:
    with pytest.raises(UsageError, match=r"no reachable service has the id '\$other'"):
        await host.trace("$other")


RUNS = {**THE_TURN, "state": "dispatched", "outcome": None, "outbox_id": None}
NO_ANSWER = {**CASE["redis"], "outbox": []}
OPEN_JOB = {
    **JOB, "state": "awaiting_task", "reason": None, "terminal_at": None, "primary_event_id": None,
}  # fmt: skip


async def test_the_notice_of_a_held_turn_is_not_taken_for_its_reply(host):
    host.job, host.task = OPEN_JOB, {**THE_TASK, "state": "working"}
    host.case = {**CASE, "do": "release it", "turn": {**THE_TURN, "state": "held"}}
    found = await host.trace(TURN)
    assert (found.gap, found.todo) == ("its turn is held", "release it")


def open_until(host: Host, kind: str) -> None:
    """The message has come as far as this hop."""
    host.job = {**OPEN_JOB}
    assert host.task is not None
    host.task = {**host.task, "state": "working"}
    host.case = {**CASE, "turn": RUNS, "redis": NO_ANSWER, "do": "wait"}
    assert host.wake is not None
    host.wake = {**host.wake, "state": "pending", "waiting_reason": "draft", "attempts_total": 0}
    match kind:
        case "job":
            host.job |= {"attempts": 0, "task_id": None, "state": "pending"}
            host.task = host.case = host.wake = None
        case "task":
            host.task["deliveries"] = [{"kind": "message", "taken": 0}]
            host.case = host.wake = None
        case "turn":
            host.wake = None
        case "answer":
            host.case = {**CASE}
            host.wake = {**THE_WAKE}


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("kind", "gap", "todo"),
    [
        ("job", "nothing was executed", "a2a-bridge jobs explain job-1"),
        ("task", "the agent's inbox does not have it yet", f"corral-gateway tasks {TASK}"),
        ("turn", "its session was not woken", "tamq doctor"),
        ("wake", "not delivered yet: draft", f"tamq message {WAKE}"),
        ("answer", "it is working", "corral-gateway doctor"),
    ],
)
async def test_the_gap_is_behind_the_last_hop(host: Host, kind: str, gap: str, todo: str) -> None:
    open_until(host, kind)
    found = await host.trace("$event")
    assert found.hops[-1].kind == kind
    assert found.gap is not None
    assert gap in found.gap
    assert todo in found.todo


async def test_gap_names_the_session_that_has_not_replied(host: Host) -> None:
    open_until(host, "wake")
    assert host.wake is not None
    host.wake |= {"state": "injected", "attempts_total": 1}
    found = await host.trace(TURN)
    assert found.gap == "the session has it (injected), and has not replied"


async def test_a_service_that_does_not_answer_is_named(host: Host) -> None:
    open_until(host, "task")
    assert host.task is not None
    host.task["deliveries"] = []
    host.away = {"cowboy"}
    found = await host.trace("$event")
    assert (found.gap or "").startswith("cowboy is unreachable: ")
    assert found.todo == "corral doctor"


async def test_a_message_put_into_an_inbox_has_no_task(host: Host) -> None:
    host.job = host.task = None
    host.wake = None
    host.case = {**CASE, "turn": {**THE_TURN, "thread": None}}
    found = await host.trace(ENTRY)
    assert [hop.kind for hop in found.hops] == ["entry", "turn", "answer"]
    assert found.gap is None


@pytest.mark.parametrize(
    "why", [{"reason": "nothing_to_report"}, {"error_code": "already_notified"}]
)
async def test_an_intended_silence_is_no_gap(host: Host, why: dict[str, str]) -> None:
    host.job = {**OPEN_JOB, "state": "denied", "terminal_at": "then", **why}
    assert (await host.trace("$event")).gap is None


OF_BRIDGE: list[tuple[dict[str, Any], str]] = [
    ({"state": "reply_pending"}, "the reply is stored, but not recorded as posted"),
    ({"state": "reply_pending", "primary_event_id": "$reply"}, "the reply is posted, but its"),
    ({"state": "reply_pending", "primary_event_id": "$reply", "placeholder": True}, "may have it"),
    ({"state": "a2a_prepared"}, "recorded the task's result: its job is a2a_prepared"),
    ({"state": "awaiting_input"}, "question is waiting for an answer"),
    ({"state": "awaiting_input", "controls": [{"kind": "continuation", "state": "pending"}]},
     "was not passed on yet"),
    ({"state": "awaiting_input", "controls": [{"kind": "continuation", "state": "prepared"}]},
     "may have been passed on"),
    ({"state": "dead", "terminal_at": "then"}, "the room got no notice"),
    ({"state": "denied", "terminal_at": "then", "notice_pending": "x"}, "has no notice yet"),
]  # fmt: skip


@pytest.mark.suite("ci")
@pytest.mark.parametrize(("job", "gap"), OF_BRIDGE)
async def test_gap_names_the_bridges_next_step(host: Host, job: dict[str, Any], gap: str) -> None:
    """Everything behind it is done; what it has not recorded may be so."""
    host.job = {**OPEN_JOB, **job}
    found = await host.trace("$event")
    assert gap in (found.gap or "")
    assert found.todo.startswith("a2a-bridge jobs explain job-1")


async def test_prepared_call_is_shown_as_possibly_sent(host: Host) -> None:
    host.job = {**OPEN_JOB, "state": "a2a_prepared", "task_id": None}
    host.task = host.case = host.wake = None
    found = await host.trace("$event")
    assert (found.hops[-1].kind, found.hops[-1].state) == ("message", "possibly sent")
    assert found.gap == "a call to the agent was prepared: its outcome is unknown"
    assert found.starts is None
    host.job |= {"attempts": 2, "never_left": 2}
    found = await host.trace("$event")
    assert (found.hops[-1].state, found.starts) == ("not sent", 0)
    assert found.gap == "the request was not sent: nothing was executed"


async def test_external_task_is_shown_as_reported_by_the_agent(host: Host) -> None:
    host.job = {**OPEN_JOB}
    host.task = host.case = host.wake = None
    found = await host.trace("$event")
    assert (found.hops[-1].service, found.hops[-1].id) == ("agent", TASK)
    assert found.gap == "the task is with an agent outside this host's gateway"


async def test_open_turn_of_an_ended_job_is_reported(host: Host) -> None:
    host.case = {**CASE, "turn": RUNS, "redis": NO_ANSWER}
    found = await host.trace("$event")
    assert found.gap == "the job has ended, but its turn is still dispatched"


@pytest.mark.parametrize("read", [None, 1_767_225_608_000])
async def test_trace_without_a_job_ends_when_the_client_fetches(
    host: Host, read: int | None
) -> None:
    assert host.task is not None
    host.job, host.task = None, {**host.task, "read_at_ms": read}
    found = await host.trace(TASK)
    assert found.hops[-1].kind == "answer"
    waits = "its client bridge has not fetched the result"
    assert found.gap == (waits if read is None else None)


async def test_unreachable_daemon_leaves_the_outcome_unknown(host: Host) -> None:
    host.job = host.task = host.wake = None
    host.case = {**CASE, "turn": None, "daemon": "nobody answers", "redis": NO_ANSWER}
    found = await host.trace(ENTRY)
    assert found.gap == "cowboy is unreachable: nobody answers"
    assert found.starts is None


async def test_trimmed_reply_is_not_shown_as_read(host: Host) -> None:
    host.case = {**CASE, "redis": NO_ANSWER}
    found = await host.trace("$event")
    assert [hop.state for hop in found.hops if hop.kind == "answer"] == ["no longer in the outbox"]


async def test_an_id_of_several_messages_names_them(host: Host) -> None:
    said = {"code": "invalid_state", "message": "2 jobs belong to 5", "hint": "choose one: a, b"}
    tasks = {"tasks": [{"task_id": "t-1"}, {"task_id": "t-2"}]}
    host.more = {
        "a2a-bridge": {"jobs show 5": {"ok": False, "error": said}},
        "corral-gateway": {"tasks c-1": tasks},
        "cowboy": {"explain scout 4": {"explanations": [CASE]}},
    }
    for any_id, hint in (("5", "choose one: a, b"), ("c-1", "task t-2"), ("4", ENTRY)):
        with pytest.raises(UsageError, match="matches several messages") as refused:
            await host.trace(any_id)
        assert hint in refused.value.hint


async def test_a_question_that_hangs_holds_up_no_other(tmp_path: Path) -> None:
    program = tmp_path / "cowboy"
    hang = 'test "$1" = query && exec cat 3>&1 >/dev/null'
    program.write_text(f"#!/bin/sh\n{hang}\necho '{{\"explanations\": []}}'\n", encoding="utf-8")
    program.chmod(stat.S_IRWXU)
    variables = {"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}"}
    async with Readers(PROGRAMS, variables, ANSWER_S) as readers:
        frozen, healthy = (
            asyncio.create_task(readers.ask_at_once("cowboy", Question("it", ("explain", agent))))
            for agent in ("frozen", "healthy")
        )
        assert (await healthy).data == {"explanations": []}
        assert not frozen.done()
        frozen.cancel()
        await asyncio.gather(frozen, return_exceptions=True)
