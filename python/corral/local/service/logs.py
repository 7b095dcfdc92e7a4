"""`corral logs`: print the logs of a `corral up`."""

import argparse
import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from corral.core.errors import CorralError, UsageError
from corral.core.text import has_control, printable
from corral.local import hints
from corral.local.locating.lookup import find_deployment
from corral.local.stack.log_files import find_logs

FOLLOW_INTERVAL_S: Final = 0.25


def print_logs(directory: Path, names: Sequence[str], count: int, *, follow: bool) -> None:
    known = sorted({path.stem for path in find_logs(directory)})
    if unknown := sorted(set(names) - set(known)):
        raise UsageError(f"no log {unknown[0]}", hint=f"there are: {' '.join(known)}")
    positions: dict[Path, int] = {}
    limit: int | None = count
    while True:
        for path in find_logs(directory):
            if not names or path.stem in names:
                lines, positions[path] = _read_lines(path, positions.get(path, 0))
                if limit is not None:
                    lines = lines[max(len(lines) - limit, 0) :]
                _print_lines(path.stem, lines)
        if not follow:
            return
        limit = None
        time.sleep(FOLLOW_INTERVAL_S)


def _read_lines(path: Path, position: int) -> tuple[list[bytes], int]:
    """Return the whole lines after `position`, and the position after them."""
    with path.open("rb") as file:
        is_rotated = file.seek(0, os.SEEK_END) < position
        start = file.seek(0 if is_rotated else position)
        *lines, unfinished = file.read().split(b"\n")
        return lines, max(start, file.tell() - len(unfinished))


def _print_lines(name: str, lines: Sequence[bytes]) -> None:
    for line in lines:
        text = line.decode(errors="replace").expandtabs()
        print(f"{name}: {printable(text) if has_control(text) else text}")
    sys.stdout.flush()


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} logs",
        description="Print the end of each log of a `corral up`.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add(
        "names",
        nargs="*",
        metavar="PROCESS",
        help="whose log, such as bridge or runner (default: all)",
    )
    add("--dir", type=Path, help="default: the deployment of this directory, or the service")
    add("-f", "--follow", action="store_true", help="print new lines until Ctrl-C")
    add(
        "-n",
        "--lines",
        type=int,
        default=20,
        metavar="N",
        help="lines per log (default: %(default)s)",
    )
    try:
        given = parser.parse_intermixed_args(argv)
        directory = find_deployment(given.dir)
        print_logs(directory, given.names, max(0, given.lines), follow=given.follow)
    except SystemExit as error:
        return 64 if error.code else 0
    except KeyboardInterrupt, BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # exit without a flush error
    except (CorralError, OSError) as error:
        print(f"logs: {error}", file=sys.stderr)
        return getattr(error, "exit_code", 74)
    return 0
