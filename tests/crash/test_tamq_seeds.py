"""TAMQ under random kills, with real sessions in tmux: a fixed set of seeds and one new one."""

from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from tests.harness.armed import known_points
from tests.harness.inbound.pool import default_jobs
from tests.harness.tamq.trial import SESSIONS, Result, Trial, draw, run_trial

FIXED_SEEDS = (1, 2, 3, 4, 5, 26)  # 26: set back by a day while it was down


def drawn(seed: int) -> Trial:
    return draw(seed, sorted(known_points("tamq")))


FIXED = [drawn(seed) for seed in FIXED_SEEDS]


class Results:
    """The fixed trials run side by side, begun with the first that is asked for."""

    def __init__(self) -> None:
        self._pool = ThreadPoolExecutor(default_jobs())
        self._futures: dict[str, Future[Result]] = {
            trial.name: self._pool.submit(run_trial, trial) for trial in FIXED
        }

    def judge(self, trial: Trial) -> Result:
        if trial.name not in self._futures:
            self._futures[trial.name] = self._pool.submit(run_trial, trial)
        result = self._futures[trial.name].result(900)
        assert result.ok, f"{trial}\n" + "\n".join(result.violations)
        return result


@pytest.fixture(scope="module")
def results() -> Results:
    return Results()


@pytest.mark.parametrize("trial", FIXED, ids=lambda trial: trial.name)
def test_fixed_seed(trial: Trial, results: Results) -> None:
    result = results.judge(trial)
    assert result.kills >= 1
    assert result.messages == trial.messages * len(SESSIONS)


def test_new_seed(seed: int, results: Results) -> None:
    """The seed is printed with a failure; `CORRAL_SEED` repeats it."""
    results.judge(drawn(seed))
