"""The lists of refused hosts. A proxy appends a line with the Unix time and the host."""

import contextlib
import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from corral.core.text import join_first
from corral.runner.network.hosts import Host, parse_host

LOG_MAX_BYTES: Final = 128 * 1024  # the older half is then dropped
REPORTED_S: Final = 86_400  # how far back the doctor looks
SHOWN_MAX: Final = 5
SHOWN_MAX_CHARS: Final = 60


def append_refusal(path: Path, host: Host) -> None:
    flags = os.O_RDWR | os.O_APPEND | os.O_CREAT
    with contextlib.suppress(OSError), os.fdopen(os.open(path, flags, 0o600), "a+b") as log:
        if log.seek(0, os.SEEK_END) > LOG_MAX_BYTES:
            log.seek(LOG_MAX_BYTES // 2)
            newer = log.readlines()[1:]
            log.truncate(0)
            log.writelines(newer)
        log.write(f"{time.time():.0f} {host}\n".encode())


def read_refusals(path: Path, since_s: float = 0) -> list[Host]:
    try:
        return parse_refusals(path.read_text(encoding="ascii", errors="replace"), since_s)
    except OSError:
        return []


def parse_refusals(log: str, since_s: float) -> list[Host]:
    refused = []
    for line in log.splitlines():
        time_s, _, text = line.partition(" ")
        host = parse_host(text)
        if host and time_s.isdecimal() and float(time_s) >= since_s:
            refused.append(host)
    return refused


def take_refusals(path: Path) -> list[Host]:
    """Return each host once, and delete the list."""
    refused = read_refusals(path)
    with contextlib.suppress(OSError):
        path.unlink()
    return list(dict.fromkeys(refused))


def shorten_host(host: Host) -> str:
    """Keep the end, which says whose host it is."""
    text = str(host)
    return text if len(text) <= SHOWN_MAX_CHARS else f"…{text[-SHOWN_MAX_CHARS:]}"


def describe_refusals(refused: Sequence[Host], granted: Sequence[Host] = ()) -> str:
    """Return the line for a reply. As code, the agent's names become no links."""
    if not refused:
        return ""
    names = join_first([f"`{shorten_host(host)}`" for host in refused[:SHOWN_MAX]], len(refused))
    if any(host in granted for host in refused):
        return f"(The sandbox refused {names}. Only the operator can allow a private address.)"
    return f"(The sandbox refused {names}.)"
