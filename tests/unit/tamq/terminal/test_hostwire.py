"""Messages between the daemon and `tamq run` round-trip, and invalid ones are rejected."""

from dataclasses import asdict
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from corral.tamq.errors import InvalidRequestError
from corral.tamq.protocol import frames
from corral.tamq.terminal import hostwire
from corral.tamq.terminal.base import Injection, Outcome, Readiness, Ready, Wake

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=50)
GOOD: dict[str, Any] = {
    "message_id": "7-ab",
    "attempt": 2,
    "sender": "local",
    "body": "x",
    "earlier_attempts": [1],
}


@given(texts, st.integers(1, 99), texts, texts, st.lists(st.integers(1, 98), max_size=9))
def test_a_wake_round_trips(
    message_id: str, attempt: int, sender: str, body: str, earlier: list[int]
) -> None:
    wake = Wake(message_id, attempt, sender, body, tuple(earlier))
    line = frames.encode(hostwire.wake_as_dict(wake))
    assert hostwire.parse_wake(frames.decode(line)) == wake


def test_results_round_trip() -> None:
    for readiness in (Readiness(state, "reason", state is Ready.READY) for state in Ready):
        line = frames.encode(asdict(readiness))
        assert hostwire.parse_readiness(frames.decode(line)) == readiness
    for injection in (Injection(outcome, "reason", True, 3) for outcome in Outcome):
        line = frames.encode(asdict(injection))
        assert hostwire.parse_injection(frames.decode(line)) == injection


@pytest.mark.parametrize(
    "fields",
    [
        None,
        [],
        {},
        {**GOOD, "more": 1},
        {**GOOD, "body": None},
        {**GOOD, "attempt": "2"},
        {**GOOD, "earlier_attempts": ["1"]},
        {**GOOD, "earlier_attempts": 1},
    ],
)
def test_an_invalid_wake_is_refused(fields: object) -> None:
    assert hostwire.parse_wake(GOOD).attempt == 2
    with pytest.raises(InvalidRequestError, match="wake"):
        hostwire.parse_wake(fields)


def test_the_longest_body_fits_a_frame() -> None:
    for letter in ("\x00", '"', "é"):
        body = letter * (frames.BODY_MAX_BYTES // len(letter.encode()))
        assert frames.encode(hostwire.wake_as_dict(Wake("7-ab", 1, "local", body)))
