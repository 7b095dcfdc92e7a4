"""The base of the events, effects and phases that hold nothing."""

from typing import NamedTuple


class Fieldless(NamedTuple):
    """The base class of the events, effects and phases that carry no data.

    A subclass of this empty named tuple takes half the memory of a new `NamedTuple`.
    """
