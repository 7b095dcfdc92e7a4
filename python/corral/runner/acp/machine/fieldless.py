"""The base of the events, effects and phases that hold nothing."""

from typing import NamedTuple


class Fieldless(NamedTuple):
    """A named tuple without fields. A subclass takes half the memory of a new `NamedTuple`."""
