"""A Synapse module that shortens the backoff for appservice transactions.

Synapse's delays of 2 to 512 s are too long for tests and the demo. The content and order of retries
are unchanged. The module runs in Synapse's environment, so it imports nothing from Corral. It can
also be imported without Synapse.
"""

from typing import Any


class QuickRetries:
    """Shorten the appservice backoff to between `first_ms` and `max_ms` of `config`."""

    def __init__(self, config: dict[str, int], _api: object) -> None:
        try:
            from synapse.appservice.scheduler import _Recoverer
            from synapse.util.duration import Duration
        except ImportError:  # another version of Synapse keeps its own delays
            return

        first_ms, max_ms = config["first_ms"], config["max_ms"]

        def recover(self: Any) -> None:
            delay_ms = min(max_ms, first_ms * 2 ** (self.backoff_counter - 1))
            self.scheduled_recovery = self.clock.call_later(
                Duration(milliseconds=delay_ms),
                self.hs.run_as_background_process,
                "as-recoverer",
                self.retry,
            )

        _Recoverer.recover = recover

    @staticmethod
    def parse_config(config: dict[str, int]) -> dict[str, int]:
        return config
