"""Exponential backoff between retries."""

import random
from dataclasses import dataclass, field


@dataclass
class Backoff:
    """Delays that grow by `factor` from `initial_s` up to `max_s` seconds.

    `jitter` shortens each delay at random: 0.1 gives 90 to 100 % of it. Raises `ValueError` for
    values that would not back off.
    """

    initial_s: float
    max_s: float
    factor: float = 2.0
    jitter: float = 0.1
    rng: random.Random = field(default_factory=random.Random, repr=False, compare=False)

    def __post_init__(self) -> None:
        if not 0 < self.initial_s <= self.max_s:
            raise ValueError(f"0 < initial_s <= max_s, not {self.initial_s} and {self.max_s}")
        if self.factor < 1:
            raise ValueError(f"factor must be at least 1, not {self.factor}")
        if not 0 <= self.jitter < 1:
            raise ValueError(f"jitter must be in [0, 1), not {self.jitter}")
        self._pause_s = self.initial_s

    def next_s(self) -> float:
        """The next delay in seconds."""
        pause_s = self._pause_s
        self._pause_s = min(self.max_s, pause_s * self.factor)
        return pause_s * (1 - self.jitter * self.rng.random())

    def reset(self) -> None:
        """Reset the delay to `initial_s`, after a success."""
        self._pause_s = self.initial_s
