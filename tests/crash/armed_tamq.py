"""TAMQ with armed crash points: `python -m tests.crash.armed_tamq [CLOCK] … -- serve`.

The arguments are those of `tests.harness.armed`. CLOCK is the path of an eight-byte file with the
offset of the service's wall clock in milliseconds. Writing to it makes the clock jump.
"""

import mmap
import sys
from pathlib import Path

from corral.core import clock
from corral.tamq.main import cli
from tests.harness import armed


def shift_by(file: Path) -> None:
    with file.open("rb") as opened:
        memory = mmap.mmap(opened.fileno(), 8, access=mmap.ACCESS_READ)
    real = clock.wall_ms

    def shifted() -> int:
        return real() + int.from_bytes(memory[:], "little", signed=True)

    clock.wall_ms = shifted


if __name__ == "__main__":
    arguments = sys.argv[1:]
    if arguments and arguments[0].startswith("/"):
        shift_by(Path(arguments.pop(0)))
    armed.main(arguments, cli)
