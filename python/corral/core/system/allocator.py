"""Make a long-running service return the memory that it no longer uses."""

import asyncio
import ctypes
import gc
from typing import Final

_M_MMAP_THRESHOLD: Final = -3
LARGE_BLOCK_BYTES: Final = 1024 * 1024
RELEASE_EVERY_S: Final = 30.0


def release_large_blocks() -> None:
    """Return large blocks to the system when they are freed. Does nothing without glibc.

    By default, glibc keeps freed blocks of up to 32 MiB, separately for each thread.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES)


async def keep_releasing_memory() -> None:
    """Collect all garbage and return the free memory periodically, until cancelled.

    After `limit_collections`, Python rarely collects old cycles, such as closed connections.
    """
    while True:
        await asyncio.sleep(RELEASE_EVERY_S)
        gc.collect()
        trim_heap()


def trim_heap() -> None:
    """Return the heap's free pages to the system. Does nothing without glibc.

    asyncio allocates 256 KiB for each read from a socket, and shrinks the block afterwards. That
    leaves gaps in the heap, and by itself glibc only returns the heap's end.
    """
    if malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        malloc_trim(ctypes.c_size_t(0))
