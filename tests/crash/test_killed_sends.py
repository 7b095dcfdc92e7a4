"""Kill the bridge and its agent during sends, and count the agent's starts.

`./corral chaos bridge --sends 500` is the long version.
"""

import pytest

from corral.bridge.crashpoints import CALLED
from corral.bridge.domain import Reason
from tests.crash.conftest import KEEP_IN
from tests.harness.bridge.send_sides import ThroughGateway
from tests.harness.bridge.send_trial import Result, Trial, run_trial


def judged(trial: Trial) -> Result:
    result = run_trial(trial, KEEP_IN)
    assert result.ok, "\n".join([str(result), *result.violations[:20]])
    return result


def test_an_idempotent_target_is_never_left_uncertain(seed: int) -> None:
    result = judged(Trial("gateway", seed))
    assert set(result.ends) == {Reason.ANSWERED}
    assert set(result.begun.values()) == {1}
    assert all(result.kills[one] for one in ("one", "gateway"))


@pytest.mark.parametrize("to", ["sdk", "sdk-reconciled"])
def test_an_agent_of_the_sdk_never_starts_twice(to: str, seed: int) -> None:
    result = judged(Trial(to, seed, sends=20))
    assert max(result.begun.values()) == 1
    assert result.killed_ends[Reason.CALL_UNCERTAIN]


def test_the_checker_catches_a_resend_to_a_non_idempotent_agent() -> None:
    result = run_trial(Trial("sdk", 7, sends=1, plant="send-again", only_at=CALLED))
    assert any("was begun 2 times" in one for one in result.violations), str(result)


def test_an_end_that_is_left_uncertain_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ThroughGateway, "agent", {})
    result = run_trial(Trial("gateway", 7, sends=1, only_at=CALLED))
    assert any("ended call_uncertain" in one for one in result.violations), str(result)
