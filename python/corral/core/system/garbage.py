"""Garbage collector settings for long-running services."""

import gc


def limit_collections(after_objects: int) -> None:
    """Call after start-up: exempt its objects, and collect only after so many new ones."""
    gc.freeze()
    gc.set_threshold(after_objects, *gc.get_threshold()[1:])
