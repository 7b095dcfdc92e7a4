"""The states of a source in which the doctor looks for skipped entries."""

import pytest

from corral.cowboy.doctor import collect
from corral.cowboy.doctor.facts import DaemonFacts, RedisFacts, StreamFacts
from corral.cowboy.settings import CowboySettings


@pytest.mark.parametrize(
    ("state", "skipped"),
    [("running", ("2-0",)), ("not_now", ("2-0",)), ("blocked", None), ("disconnected", None)],
)
def test_skipped_entries_are_found_once_the_stream_is_claimed(monkeypatch, state, skipped):
    async def read_passed_entries(*_):
        return ["2-0"]

    monkeypatch.setattr(collect, "_read_passed_entries", read_passed_entries)
    monkeypatch.setattr(collect, "ask", lambda _, request, __: {"unknown": request["entries"]})
    status = {"source": "a2a", "state": state, "last_taken": "1-0"}
    stream = StreamFacts(
        has_group=True,
        has_stream=True,
        consumers=(),
        newest_id="2-0",
        ledger_uuid="ours",
        ledger_sequence=1,
        skipped=None,
    )
    facts = collect._with_skipped(
        RedisFacts(sources={"a2a": stream}),
        CowboySettings(),
        "scout",
        endpoint=None,
        sources={"a2a": None},
        marks={"a2a": ("2-0", frozenset())},
        daemon=DaemonFacts(status={"sources": [status]}),
    )
    assert facts.sources["a2a"].skipped == skipped
