"""Make the C allocator of a long-running service return the memory that it has freed."""

import asyncio
import ctypes
from typing import Final

_M_MMAP_THRESHOLD: Final = -3
LARGE_BLOCK_BYTES: Final = 1024 * 1024
TRIM_EVERY_S: Final = 30.0


def release_large_blocks() -> None:
    """Return large blocks to the system when they are freed. Does nothing without glibc.

    By default, glibc keeps freed blocks of up to 32 MiB, separately for each thread.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES)


async def trim_heap_periodically() -> None:
    """Return the heap's free pages to the system until cancelled. Does nothing without glibc.

    asyncio allocates 256 KiB for each read from a socket, and shrinks the block afterwards. That
    leaves gaps in the heap, and by itself glibc only returns the heap's end.
    """
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    while malloc_trim is not None:
        malloc_trim(ctypes.c_size_t(0))
        await asyncio.sleep(TRIM_EVERY_S)
