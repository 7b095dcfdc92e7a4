"""Ask Redis and the runner whether they respond. A frozen process keeps its connections open."""

import asyncio
from typing import Final, NamedTuple

from corral.core.errors import CorralError
from corral.cowboy.daemon.state import DaemonState
from corral.cowboy.streams.connection import Wire

PROBE_S: Final = 3.0  # shorter than a client waits for the status


class Silent(NamedTuple):
    """Which of the daemon's peers did not respond within `PROBE_S`."""

    redis: bool = False
    runner: bool = False


NOT_PROBED: Final = Silent()


async def find_silent(daemon: DaemonState) -> Silent:
    return Silent(*await asyncio.gather(_is_redis_silent(daemon), _is_runner_silent(daemon)))


async def _is_redis_silent(daemon: DaemonState) -> bool:
    wire = Wire.to(daemon.endpoint, 2 * PROBE_S)
    try:
        async with asyncio.timeout(PROBE_S):
            await wire.call("PING")
    except TimeoutError:
        return True
    except CorralError:
        pass  # the sources meet a refusal too, and name its cause
    finally:
        await wire.close()
    return False


async def _is_runner_silent(daemon: DaemonState) -> bool:
    return daemon.runner is not None and not await daemon.runner.ping(PROBE_S)
