"""Which deployment may use an account."""

import pytest

from corral.bridge.account.claims import UNRECORDED, Claim, Step, choose_step, parse_claim
from corral.bridge.account.problems import IN_USE, RESTORED_ELSEWHERE, TAKEN_OVER

OURS = Claim("a", 2, "g", 5, "s")
NEW = Step.NEW_GENERATION


@pytest.mark.parametrize(
    ("recorded", "running", "starting", "restored"),
    [
        (None, NEW, NEW, NEW),
        (OURS, Step.KEEP, Step.NEW_START, NEW),
        (Claim("a", 2, "g", 4, "x"), Step.PUBLISH, Step.NEW_START, NEW),
        (Claim("a", 2, "g", 5, "x"), RESTORED_ELSEWHERE, Step.NEW_START, NEW),
        (Claim("a", 2, "x", 5, "x"), RESTORED_ELSEWHERE, RESTORED_ELSEWHERE, NEW),
        (Claim("a", 3, "x", 6, "x"), RESTORED_ELSEWHERE, RESTORED_ELSEWHERE, NEW),
        (Claim("b", 1, "x", 9, "x"), Step.PUBLISH, Step.PUBLISH, IN_USE),
        (Claim("b", 2, "x", 1, "x"), IN_USE, IN_USE, IN_USE),
        (Claim("b", 3, "x", 6, "x"), TAKEN_OVER, TAKEN_OVER, TAKEN_OVER),
        (UNRECORDED, Step.PUBLISH, Step.PUBLISH, IN_USE),
    ],
)
def test_the_step_follows_from_the_record(recorded, running, starting, restored):
    assert choose_step(OURS, recorded, is_new_storage=False, is_starting=False) == running
    assert choose_step(OURS, recorded, is_new_storage=False, is_starting=True) == starting
    assert choose_step(OURS, recorded, is_new_storage=True, is_starting=True) == restored


def test_a_malformed_record_is_no_claim():
    assert parse_claim(OURS._asdict() | {"later": 1}) == OURS
    assert parse_claim(OURS._asdict() | {"generation": "2"}) is None
