"""Smoke test of the parts of `./corral bench inbound` that need no extra environment."""

import pytest

from corral.core.errors import UnavailableError
from tests.bench.figures import fresh_backlog
from tests.bench.inbound import exec_agent, growth, pace
from tests.bench.inbound.contenders import BARE, COWBOY, NAIVE

FEW = 300
# Enough for CPU time, which the kernel counts in hundredths of a second.
SOME = 5_000


def test_own_contenders_answer_a_backlog() -> None:
    for contender in (BARE, NAIVE, COWBOY):
        run = fresh_backlog(contender, FEW)
        assert run.per_s > 0
        assert run.resident_bytes > 0


def test_exec_agent_is_compared_with_a_spawning_loop() -> None:
    assert exec_agent.bare_per_s(("cat",), 20) > 0
    assert exec_agent.cowboy_per_s(exec_agent.COMMANDS["python"], 20) > 0


def test_exec_agent_that_fails_gives_no_figure() -> None:
    with pytest.raises(UnavailableError, match="exit_nonzero"):
        exec_agent.cowboy_per_s(("false",), 20)


def test_latency_and_a_kill() -> None:
    alone = pace.one_at_a_time(5)
    assert 0 < alone["p50"] <= alone["max"]
    paced = pace.at_a_pace(50, 0.5)
    assert 0 <= paced["p50"] <= paced["max"]
    assert 0 < pace.after_a_kill(1)["max"] < pace.ANSWER_TIMEOUT_S


def test_growth_compares_ledgers_that_cowboy_accepts() -> None:
    """A ledger that it took for another's would never give an answer."""
    said: list[str] = []
    found = growth.compare(2_000, SOME, 1, said.append)
    for kind in ("plain", "named"):
        assert found[kind]["ratio"] > 0
    assert said
