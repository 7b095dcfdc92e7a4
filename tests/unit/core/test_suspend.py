"""Time in which the machine sleeps is left out of an age."""

from corral.core.clock import ManualClock
from corral.core.system.suspend import SleepLog

SLEEP_MS = 90 * 60_000


def test_only_the_time_awake_counts():
    clock = ManualClock()
    log = SleepLog(clock)
    before_ms = clock.wall_ms()
    clock.advance(20)
    clock.set_wall_ms(clock.wall_ms() + SLEEP_MS)
    after_ms = log.observe()
    clock.advance(10)
    assert (log.measure_awake_ms(before_ms), log.measure_awake_ms(after_ms)) == (30_000, 10_000)
    assert (log.stretch_ms(5_000), log.stretch_ms(15_000)) == (5_000, SLEEP_MS + 15_000)
