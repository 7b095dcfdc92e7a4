"""Formatting each service's output as status lines, and deciding which lines are healthy."""

import pytest

from corral.overview.lines import Data, Line, lines_of
from corral.programs import Answer

STATUS: Data = {
    "agents": [
        {
            "agent": "scout",
            "error": None,
            "sources": [
                {
                    "source": "a2a",
                    "state": "running",
                    "healthy": True,
                    "reason": "",
                    "open": 2,
                    "turns": {"held": 1},
                    "oldest_unanswered": {"turn_id": "t-1", "age_s": 61.4},
                },
                {
                    "source": "chat",
                    "state": "paused",
                    "healthy": False,
                    "reason": "no space",
                    "open": 0,
                    "turns": {},
                    "oldest_unanswered": None,
                },
            ],
            "redis": [
                {
                    "source": "a2a",
                    "inbox": {"lag": 3},
                    "outbox": {"readers": {"source": {"lag": 4}, "audit": {"lag": None}}},
                    "dead": 5,
                }
            ],
        },
        {
            "agent": "smith",
            "error": {"code": "unavailable", "message": "nobody listens", "hint": "start it"},
            "sources": [],
            "redis": None,
        },
    ]
}


def test_cowboy_lines_show_each_sources_backlog() -> None:
    scout, chat, smith = lines_of("cowboy", [Answer("agents", STATUS)])
    assert scout.level == "warn"
    assert scout.text == (
        "running: 2 open, 3 unread, 4 replies unread, 5 dead, 1 held, the oldest for 61 s (t-1)"
    )
    assert (chat.what, chat.level, chat.hint) == ("scout/chat", "bad", "no space")
    assert smith == Line("cowboy", "smith", "bad", "nobody listens", "start it")


def test_tamq_line_counts_waiting_and_failed_messages() -> None:
    session = {"repos": ["demo", "docs"], "ready": "busy"}
    status = {"endpoints": [session], "messages": {"pending": 3, "awaiting_ack": 0, "failed": 1}}
    live, messages = lines_of("tamq", [Answer("status", status)])
    assert (live.what, live.text) == ("demo,docs", "live, busy")
    assert (messages.level, messages.text) == ("warn", "3 pending, 0 awaiting ack, 1 failed")


def test_status_lines_have_the_services_own_counts():
    bridge = {"checks": [], "jobs": {"pending": 60, "dead": 1}}
    (line,) = lines_of("a2a-bridge", [Answer("status", bridge)])
    assert (line.what, line.level, line.text) == ("jobs", "warn", "1 dead, 60 pending")
    tamq = {"endpoints": [], "messages": {"pending": 250, "awaiting_ack": 0, "failed": 0}}
    (line,) = lines_of("tamq", [Answer("status", tamq)])
    assert (line.level, line.text) == ("ok", "250 pending, 0 awaiting ack, 0 failed")


def test_jobs_that_ended_uncertain_are_to_be_looked_at() -> None:
    found = {"jobs": {"pending": 2, "ambiguous": 1}}
    (line,) = lines_of("a2a-bridge", [Answer("status", found)])
    assert (line.level, line.text) == ("warn", "1 ambiguous, 2 pending")
    assert lines_of("a2a-bridge", [Answer("status", {"jobs": {}})])[0].level == "ok"


@pytest.mark.parametrize(
    ("check", "level"),
    [
        ({"ok": True}, "ok"),
        ({"ok": False}, "bad"),
        ({"level": "warning"}, "warn"),
        ({"level": "fault"}, "bad"),
        ({"result": "ok"}, "ok"),
        ({"result": "absent"}, "ok"),
        ({"result": "failed"}, "bad"),
        ({"result": "unknown"}, "bad"),
        ({"result": "new"}, "bad"),
        ({}, "bad"),
    ],
)
def test_only_passed_checks_are_ok(check: dict[str, object], level: str) -> None:
    data = {"checks": [{"check": "disk", "text": "so it is", **check}]}
    assert [one.level for one in lines_of("cowboy", [Answer("doctor", data)])] == [level]


def test_findings_name_their_agent() -> None:
    check = {"check": "disk", "result": "failed", "text": "full", "fix": "make space"}
    data = {"agents": [{"agent": "scout", "checks": [check]}]}
    assert lines_of("cowboy", [Answer("doctor", data)]) == [
        Line("cowboy", "scout: disk", "bad", "full", "make space")
    ]


def test_unresponsive_service_is_reported_once() -> None:
    answers = [Answer(key, trouble="nobody listens") for key in ("status", "doctor")]
    assert lines_of("tamq", answers) == [Line("tamq", "service", "bad", "nobody listens")]
