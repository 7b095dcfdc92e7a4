"""A short chaos run with fixed seeds, including regression seeds, and one new seed."""

from collections import Counter

from corral.local.servers.redis import find_servers
from tests.crash.conftest import Trials
from tests.harness.armed import known_points
from tests.harness.inbound.draw import draw
from tests.harness.inbound.trial import PROCESSES, Trial

# 1012: a session that ended between a tick and its fetch left parked turns for ever.
KEPT = (1012,)
FIXED = (*KEPT, *range(1, 12))
NEW_SEEDS = 1
IN_FLIGHT_SHARE_MIN = 0.5


def drawn(seed: int) -> Trial:
    return draw(seed, sorted(known_points()), servers=sorted(find_servers()))


def test_new_seed(seed: int, trials: Trials) -> None:
    """The seed is printed with a failure; `CORRAL_SEED` repeats it."""
    trials.judge(drawn(seed))


def test_fixed_seeds_pass_and_their_kills_hit_work(trials: Trials) -> None:
    """A proof by kills that hit an idle service would prove nothing."""
    summaries = [trials.judge(drawn(seed)).report.summary for seed in FIXED]
    kills = sum(summary.kills for summary in summaries)
    assert kills >= len(FIXED)
    assert sum(s.kills_in_flight for s in summaries) >= IN_FLIGHT_SHARE_MIN * kills
    assert sum(summary.starts for summary in summaries) > 10 * len(FIXED)
    # A message without a reply may be waiting for another process that is down.
    hit_runs = sum((trials.result(drawn(seed)).hit_runs for seed in FIXED), Counter())
    assert hit_runs.keys() == set(PROCESSES), (hit_runs, kills)
