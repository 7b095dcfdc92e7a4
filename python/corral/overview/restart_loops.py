"""Tell a systemd unit in a lasting restart loop from one that was killed a few times.

The unit's state cannot show this: a looping unit may be starting, waiting or briefly active.
"""

import json
import statistics
import subprocess
import time
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final

RESTARTS_MIN: Final = 10
WINDOW_S: Final = 30 * 60  # holds that many starts that each time out after 90 s
RECOVERY_FACTOR: Final = 3  # a unit has recovered when it runs for this many restart intervals
RESTART_SCHEDULED: Final = "MESSAGE_ID=5eb03494b6584870a536b337290809b3"
PROPERTIES: Final = "--property=Id,ActiveState,NRestarts,ActiveEnterTimestampMonotonic"


def find_looping(
    patterns: Sequence[str], variables: Mapping[str, str], within_s: float
) -> list[str]:
    """Return the looping units. Raises `OSError` or `SubprocessError` if systemctl fails."""
    argv = ["systemctl", "show", PROPERTIES, *patterns]
    shown = subprocess.check_output(
        argv, env=variables, stderr=subprocess.DEVNULL, text=True, timeout=within_s
    )
    now_s = time.monotonic()
    looping = []
    for block in shown.split("\n\n"):
        unit = dict(line.split("=", 1) for line in block.splitlines() if "=" in line)
        if int(unit.get("NRestarts", 0)) < RESTARTS_MIN:
            continue
        if unit["ActiveState"] in ("inactive", "failed"):
            continue
        active_s = None
        if unit["ActiveState"] in ("active", "reloading"):
            active_s = now_s - int(unit["ActiveEnterTimestampMonotonic"]) / 1e6
        ages_s = [now_s - at_s for at_s in _read_restarts(unit["Id"], variables, within_s)]
        if _is_looping(ages_s, active_s):
            looping.append(unit["Id"])
    return sorted(looping)


def _is_looping(ages_s: Sequence[float], active_s: float | None) -> bool:
    """`ages_s` are those of the last restarts. `active_s` is None unless the unit is active."""
    if len(ages_s) < RESTARTS_MIN:  # the journal is off, or has been rotated
        return active_s is None
    if max(ages_s) > WINDOW_S:
        return False
    interval_s = statistics.median(older - newer for newer, older in pairwise(sorted(ages_s)))
    return active_s is None or active_s < RECOVERY_FACTOR * interval_s


def _read_restarts(unit: str, variables: Mapping[str, str], within_s: float) -> list[float]:
    """Return the times of the unit's last automatic restarts, on the monotonic clock."""
    argv = ["journalctl", "--boot", "--quiet", "--output=json", f"--lines={RESTARTS_MIN}"]
    argv += ["_PID=1", f"UNIT={unit}", RESTART_SCHEDULED]
    done = subprocess.run(argv, env=variables, capture_output=True, timeout=within_s, check=False)
    entries = map(json.loads, done.stdout.splitlines())
    return [int(entry["__MONOTONIC_TIMESTAMP"]) / 1e6 for entry in entries]
