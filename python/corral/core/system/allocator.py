"""Tune the C allocator of a service that handles messages of several megabytes."""

import ctypes
from typing import Final

_M_MMAP_THRESHOLD: Final = -3
LARGE_BLOCK_BYTES: Final = 1024 * 1024


def release_large_blocks() -> None:
    """Return large blocks to the system when they are freed. Does nothing without glibc.

    By default, glibc keeps freed blocks of up to 32 MiB, separately for each thread.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES)
