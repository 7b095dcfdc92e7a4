"""The seed of a test run: CORRAL_SEED, else fixed for the quick suite and random otherwise."""

import os
import random

VARIABLE = "CORRAL_SEED"
FIXED = 1
MAX = 2**32 - 1


def choose(*, fresh: bool = True) -> int:
    if given := os.environ.get(VARIABLE):
        return int(given)
    return random.SystemRandom().randint(0, MAX) if fresh else FIXED
